"""The state machine of a pump: events in, commands out. Start with ``driver``."""
