"""A project that uses a real library with native threads when it is imported."""
