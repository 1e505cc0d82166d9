"""``BACKWAVE["JOB_OPTIONS"]``: options for job types whose code the project cannot change."""

from collections.abc import Iterable, Mapping
from fnmatch import fnmatchcase
from typing import Any

from msgspec.structs import replace

from backwave_django.core.errors import ConfigurationError, InvalidOption
from backwave_django.jobs.declare.job_type import Declaration
from backwave_django.jobs.declare.options import IN_SETTINGS, build_declaration
from backwave_django.jobs.declare.registry import AnyJobType


def matches(pattern: str, names: Iterable[str]) -> bool:
    """Return whether ``pattern``, a key of ``JOB_OPTIONS``, matches one of ``names``."""
    return any(fnmatchcase(name, pattern) for name in names)


class Overrides:
    """Applies ``JOB_OPTIONS`` to job types. Raises ``ConfigurationError`` for an invalid entry."""

    def __init__(self, entries: Mapping[str, Mapping[str, object]]) -> None:
        # The most specific comes last, so that it takes precedence.
        order = sorted(entries, key=lambda key: ("*" not in key, len(key.replace("*", ""))))
        self._entries = {key: _read(key, entries[key]) for key in order}

    def __call__(self, job_type: AnyJobType) -> None:
        """Give a job type the options of all entries that match its wire name or an alias."""
        given: dict[str, Any] = {}
        sources: dict[str, str] = {}
        for key, options in self._entries.items():
            if matches(key, (job_type.wire_name, *job_type.aliases)):
                given |= options
                sources |= dict.fromkeys(options, key)
        merged = _merge(job_type.in_code, given)
        if given.get("retry") and merged.at_most_once and not merged.retry_on:
            raise ConfigurationError(
                f'BACKWAVE["JOB_OPTIONS"]["{sources["retry"]}"] sets retry, which has no effect: '
                f"{job_type.wire_name} runs at most once.",
                'Set "retry_on" too, or "at_most_once": False.',
            )
        job_type.apply_settings(merged, sources)


def _read(key: str, entry: Mapping[str, object]) -> dict[str, Any]:
    try:
        for option in entry.keys() - IN_SETTINGS.keys():
            raise InvalidOption(option, entry[option], f"use one of {', '.join(IN_SETTINGS)}")  # noqa: TRY301
        given = {option: IN_SETTINGS[option](value, option) for option, value in entry.items()}
        checked = build_declaration(None, **given)
    except InvalidOption as error:
        raise ConfigurationError(f'BACKWAVE["JOB_OPTIONS"]["{key}"] has {error}.') from None
    return {option: getattr(checked, option) for option in given}


def _merge(declared: Declaration, given: Mapping[str, Any]) -> Declaration:
    merged = replace(declared, **given)
    if merged.at_most_once and merged.retry_on is None:
        merged = replace(merged, retry_on=())
    if declared.at_most_once and not (
        merged.at_most_once or merged.retry_on or "retry_on" in given
    ):
        merged = replace(merged, retry_on=None)
    return merged if merged.own_process else replace(merged, memory_limit=None)
