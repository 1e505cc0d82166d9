"""Django's tasks as job types. Start with ``adapter``."""
