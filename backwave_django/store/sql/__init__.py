"""How the store runs SQL: sessions, statements and errors.

What differs between databases is in ``store.backends``.
"""
