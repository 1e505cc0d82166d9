"""The app's configuration."""

from django.apps import AppConfig


class FaultsConfig(AppConfig):
    name = "tests.release.processes.faults"
    label = "ground"
