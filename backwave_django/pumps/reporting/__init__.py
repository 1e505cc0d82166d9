"""Logs, traces, counts and progress of attempts. Start with ``attempt_log``."""
