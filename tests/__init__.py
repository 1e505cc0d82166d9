"""Everything that checks backwave_django. ``python -m tests`` runs the everyday tier."""
