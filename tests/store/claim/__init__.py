"""Claims on a real database."""
