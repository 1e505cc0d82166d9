"""Everything that checks backwave_django. ``python -m tests`` runs the everyday tier."""

from tests.support import quick_gc  # noqa: F401 - for its effect
