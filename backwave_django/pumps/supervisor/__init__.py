"""The parent of several processes, reloading and probes. Start with ``supervisor``."""
