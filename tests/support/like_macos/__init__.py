"""With this folder on ``PYTHONPATH``, a process on Linux takes the branches for macOS."""
