"""When schedules run, and how their rows change. Start with ``schedule``."""
