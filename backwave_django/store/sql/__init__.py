"""The databases: sessions, statements and faults, and what differs between them."""
