"""Messages of a real broker become jobs."""
