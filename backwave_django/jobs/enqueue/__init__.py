"""From a call and its options to a new job. Start with ``enqueue``."""
