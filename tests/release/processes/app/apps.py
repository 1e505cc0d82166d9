"""The app's configuration."""

import os
from importlib import import_module

from django.apps import AppConfig


class FieldConfig(AppConfig):
    name = "tests.release.processes.app"
    label = "field"

    def ready(self) -> None:
        """Import what declares jobs outside of the app's ``jobs`` module."""
        import_module("tests.release.processes.app.reactions")
        if os.environ.get("FIELD_PARTS"):
            import_module("tests.release.processes.app.parts")
