"""Attempts that have a process to themselves. Start with ``client``."""
