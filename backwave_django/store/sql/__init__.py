"""How the store runs SQL: sessions, statements and errors.

``backends`` has each database's own.
"""
