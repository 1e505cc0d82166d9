"""A lock holds until the work has stopped, and finished work is recorded."""
