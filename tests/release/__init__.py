"""Suites that test the system as a whole, and run before a release. Each has its own helpers."""
