"""Atomic steps, whose workers are killed or lose their connections."""
