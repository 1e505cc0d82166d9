"""Deprecated settings, names and arguments. Each is translated here, with a warning.

``docs/reference/versions.md`` lists them. Start with ``deprecation``.

``private_apis`` lists what Backwave needs from other libraries beyond their public APIs.
"""
