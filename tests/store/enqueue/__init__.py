"""How the store inserts jobs."""
