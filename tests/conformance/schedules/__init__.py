"""The guarantees about schedules and their runs."""
