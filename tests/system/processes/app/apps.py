"""The app's configuration."""

import os
from importlib import import_module

from django.apps import AppConfig


class FieldConfig(AppConfig):
    name = "tests.system.processes.app"
    label = "field"

    def ready(self) -> None:
        """Import what declares jobs outside of the app's ``jobs`` module."""
        import_module("tests.system.processes.app.reactions")
        if os.environ.get("FIELD_PARTS"):
            import_module("tests.system.processes.app.parts")
