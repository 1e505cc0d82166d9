"""The runtime API of job functions. Start with ``context``."""
