"""The settings of a store.

They are separate from the store's contract because every process loads them, while only a few
need the contract.
"""

from collections.abc import Callable
from dataclasses import dataclass
from datetime import timedelta

from backwave_django.core.bounds import MAX_ENVIRONMENT_CHARS
from backwave_django.core.lifecycle.observers import NO_OBSERVERS, Observers
from backwave_django.core.lifecycle.retention import DeclaredPeriods, Retention
from backwave_django.core.settings.fields import NestedSection, SettingsSection, setting
from backwave_django.core.settings.validators import (
    allow_none,
    duration_validator,
    string_validator,
)


@dataclass(frozen=True, kw_only=True)
class StoreSettings(SettingsSection):
    """The settings of a store, and what its process has declared."""

    unroutable_grace: timedelta = setting(
        duration_validator(),
        timedelta(minutes=5),
        check="E023",
        meaning=(
            "How long a job with an unknown type, version or arguments waits for a pump that can "
            "run it before it is quarantined."
        ),
    )
    retention: Retention = setting(
        NestedSection(Retention),
        Retention(),
        check="E020",
        meaning="How long finished jobs and records are kept. `None` keeps everything.",
    )
    environment: str | None = setting(
        allow_none(string_validator(maximum=MAX_ENVIRONMENT_CHARS)),
        None,
        check="E081",
        meaning=(
            'The name of this environment, such as `"production"`. The database remembers it, and '
            "pumps with a different name, or none, [refuse to "
            "start](../how-to/operate/backups.md)."
        ),
    )
    observers: Observers = NO_OBSERVERS
    list_declared_periods: Callable[[], DeclaredPeriods] = dict
