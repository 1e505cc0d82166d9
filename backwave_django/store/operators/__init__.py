"""Operator actions: each is a compare-and-set transition with an audit row."""
