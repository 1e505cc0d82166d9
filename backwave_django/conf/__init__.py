"""The reading and validation of ``settings.BACKWAVE``.

``get_config`` returns the settings as frozen values. ``get_setting_problems`` lists every invalid
value, with a hint and the ID of its system check. Each setting is declared once: in ``Config`` for
the project, in ``GroupSettings`` for a worker group, or in ``StoreSettings`` for the store.
"""

from dataclasses import replace
from functools import cache
from typing import Final

from django.conf import settings
from django.core.signals import setting_changed
from django.dispatch import receiver

from backwave_django.conf.config import ADMINS, Config
from backwave_django.conf.reader import SettingPath, SettingProblem, SettingsParser
from backwave_django.core.errors import ConfigurationError
from backwave_django.core.groups import GroupSettings

__all__ = [
    "Config",
    "GroupSettings",
    "SettingProblem",
    "get_config",
    "get_setting_problems",
    "read",
]

_ROOT_SETTING_PATH: Final = SettingPath("BACKWAVE", check="E001")


def get_config() -> Config:
    """Return the settings. Raises ``ConfigurationError`` that lists every problem."""
    config, errors = _load_config()
    if config is None:
        raise ConfigurationError("\n".join(f"{problem.text} {problem.hint}" for problem in errors))
    return config


def get_alert_recipient() -> str | None:
    """Return who gets alerts: ``ALERTS``, or without that key the admins, if there are any.

    Like Django's own error emails, that default is off under ``DEBUG``.
    """
    if "ALERTS" in (getattr(settings, "BACKWAVE", None) or {}):
        return get_config().alerts
    return ADMINS if settings.ADMINS and not settings.DEBUG else None


def get_setting_problems() -> tuple[SettingProblem, ...]:
    """Return the invalid values in ``settings.BACKWAVE``, each with a hint."""
    return _load_config()[1]


@cache
def _load_config() -> tuple[Config | None, tuple[SettingProblem, ...]]:
    return read(getattr(settings, "BACKWAVE", {}))


@receiver(setting_changed)
def _clear_config_cache(*, setting: str, **_kwargs: object) -> None:
    if setting in {"BACKWAVE", "DATABASES"}:
        _load_config.cache_clear()


def read(raw_settings: object) -> tuple[Config | None, tuple[SettingProblem, ...]]:
    """Parse a ``BACKWAVE`` dict.

    Returns ``(config, ())`` if it is valid, and ``(None, problems)`` otherwise.
    """
    reader = SettingsParser(Config)
    config = reader.parse_section(Config, raw_settings, _ROOT_SETTING_PATH, defaults={})
    if config is None:
        return None, tuple(reader.problems)
    groups = {name: replace(group, name=name) for name, group in config.groups.items()}
    group_retentions = ((group.queues, group.retention) for group in groups.values())
    return replace(
        config, groups=groups, retention=config.retention.with_group_overrides(group_retentions)
    ), ()
