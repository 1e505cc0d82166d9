"""Published applications, set up with Backwave by its guides."""
