"""The query plans of statements whose tables grow."""
