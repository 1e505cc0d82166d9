"""Operator actions.

Each checks a state, changes it and logs that, in one transaction.
"""
