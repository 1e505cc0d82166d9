"""Async job functions, as tasks on one event loop of the process. Start with ``loops``."""
