"""Counts and durations of jobs and attempts. Start with ``counts``."""
