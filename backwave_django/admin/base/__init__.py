"""The base classes of all admin pages. Start with ``pages``."""
