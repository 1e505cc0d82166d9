"""Reads the ``retention`` option of job types, from a decorator or from ``JOB_OPTIONS``."""

from collections.abc import Mapping
from typing import Any, Final

from backwave_django.core.errors import InvalidOption
from backwave_django.core.lifecycle.job import IfDuplicate
from backwave_django.core.lifecycle.retention import JobRetention, MinimumPeriod, TypePeriods
from backwave_django.core.settings.fields import get_declared_settings
from backwave_django.core.settings.validators import choice_validator, validate_dict_keys
from backwave_django.jobs.declare.job_type import Declaration

_SETTINGS_BY_KEY: Final = {each.key: each for each in get_declared_settings(JobRetention)}
#: Under these policies, a finished job may block its unique key until it is deleted.
_BLOCKING_POLICIES: Final = frozenset(
    {IfDuplicate.ALLOW_AFTER_FAILURE, IfDuplicate.REJECT_AFTER_FAILURE, IfDuplicate.REJECT}
)


def check_retention(value: object, name: str) -> TypePeriods:
    """Return the periods by state. As in a group's ``RETENTION``, ``None`` keeps everything."""
    if value is None:
        value = dict.fromkeys(_SETTINGS_BY_KEY)
    if not isinstance(value, Mapping):
        hint = 'must be a dict of periods by state, such as {"SUCCEEDED": "1 hour"}'
        raise InvalidOption(name, value, hint)
    keys = validate_dict_keys(value, named=choice_validator(*_SETTINGS_BY_KEY), within=name)
    periods = {}
    for key, period in zip(keys, value.values(), strict=True):
        setting = _SETTINGS_BY_KEY[key]
        periods[setting.attribute] = setting.read(period, f'{name}["{key}"]')
    return frozendict(periods)


def narrow_wildcard_retention(options: dict[str, Any], declared: Declaration) -> None:
    """Limit the periods in a wildcard's ``options`` to what may apply to a job type.

    A wildcard must not cut a period that the code has chosen. Nor may it shorten the time in which
    a unique key blocks duplicates.
    """
    periods = options.pop("retention")
    open_periods = {state: periods[state] for state in periods if state not in declared.retention}
    if declared.unique is not None and declared.unique.if_duplicate in _BLOCKING_POLICIES:
        open_periods = {
            state: None if period is None else MinimumPeriod(period)
            for state, period in open_periods.items()
        }
    if open_periods:
        options["retention"] = open_periods
