"""Projects that Django and Wagtail generate, with the built wheel and none of our fixtures.

Each project has an environment of its own and runs in other processes. ``notes`` is the app that a
user would write.
"""
