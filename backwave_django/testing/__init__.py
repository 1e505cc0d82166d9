"""Tools for testing your jobs: ``Harness``, and a pytest fixture in ``testing.plugin``."""

# pytest loads the plugin before Django is set up, which the harness needs.
lazy from backwave_django.testing.harness import Harness

__all__ = ["Harness"]
