"""Checks of the repository: its rules, generated files and release script."""
