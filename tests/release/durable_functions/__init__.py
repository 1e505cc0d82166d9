"""Compares durable functions with uninterrupted runs of the same code. See ``__main__``."""
