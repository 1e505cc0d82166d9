"""Forms that earlier releases had. Each is translated here, with a warning that names the new one.

``docs/how-to/operate/upgrade.md`` lists them. Start with ``deprecation``.
"""
