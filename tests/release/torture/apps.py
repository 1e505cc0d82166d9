"""The Django app of the torture suite's jobs."""

import logging

from django.apps import AppConfig


class TortureConfig(AppConfig):
    name = "tests.release.torture"
    label = "torture"

    def ready(self) -> None:
        # Job functions fail by the hundred on purpose, which would bury the pumps' own logs.
        logging.getLogger("backwave.job").setLevel(logging.CRITICAL)
