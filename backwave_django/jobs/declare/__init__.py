"""Job types, their options and their registry. Start with ``decorators``."""
