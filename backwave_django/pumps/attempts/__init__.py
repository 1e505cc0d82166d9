"""One attempt, from a claimed job to its outcome. Start with ``runner``."""
