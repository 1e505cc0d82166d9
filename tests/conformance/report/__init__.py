"""The guarantees about what running jobs and their pumps write."""
