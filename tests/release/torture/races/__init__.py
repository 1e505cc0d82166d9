"""Deterministic races, which are forced to happen at one exact statement."""
