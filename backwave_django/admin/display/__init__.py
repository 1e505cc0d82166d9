"""Table cells, charts and diagrams for the admin's pages. Start with ``cells``."""
