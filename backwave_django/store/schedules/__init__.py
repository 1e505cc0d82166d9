"""Schedules: their rows, the jobs they enqueue, and the declarations in code."""
