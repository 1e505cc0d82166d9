"""Millions of jobs at full speed, to show whether costs and sizes stay level over time."""
