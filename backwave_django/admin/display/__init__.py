"""Cells, charts and pictures. Start with ``cells``."""
