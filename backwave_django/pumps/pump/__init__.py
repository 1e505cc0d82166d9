"""The thread that runs one driver, and its workers. Start with ``pump``."""
