"""Single jobs and selections of them. Start with ``details``."""
