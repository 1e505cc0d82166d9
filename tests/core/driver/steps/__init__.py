"""The whole driver: events in, commands out."""
