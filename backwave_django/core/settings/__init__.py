"""How a setting is declared and read. Start with ``fields``."""
