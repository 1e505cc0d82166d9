"""The pages of schedules. Start with ``admin``."""
