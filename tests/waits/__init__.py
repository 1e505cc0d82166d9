"""Durable functions against the same functions run straight through. See ``__main__``."""
