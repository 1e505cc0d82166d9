"""Stress tests: real processes on a real database are killed, then the results are audited."""
