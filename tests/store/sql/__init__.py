"""Statements, their values and their faults."""
