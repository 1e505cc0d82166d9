"""The guarantees about new jobs, and about what they wait for."""
