"""Deprecated settings, names and arguments. Each is translated here, with a warning.

``docs/reference/versions.md`` lists them. Start with ``deprecation``.
"""
