"""Tests with real ``runpumps`` processes."""
