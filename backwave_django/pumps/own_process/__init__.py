"""Attempts that have a process to themselves, new or from a pool. Start with ``client``."""
