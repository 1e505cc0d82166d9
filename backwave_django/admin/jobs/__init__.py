"""The list and the page of jobs. Start with ``admin``."""
