"""How arguments and outputs are stored. Start with ``codec``."""
