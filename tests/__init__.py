"""Everything that checks backwave_django. CONTRIBUTING.md says how to run it."""
