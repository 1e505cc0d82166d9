"""Applies ``BACKWAVE["JOB_OPTIONS"]``.

This setting overrides the options of job types whose code the project cannot change.
"""

from collections.abc import Iterable, Mapping
from fnmatch import fnmatchcase
from typing import Any

from msgspec.structs import replace

from backwave_django.core.celery_names import readable_job_name
from backwave_django.core.errors import ConfigurationError, InvalidOption
from backwave_django.core.schedules.schedule import WALK_PREFIX
from backwave_django.jobs.declare.job_type import Declaration
from backwave_django.jobs.declare.options import SETTINGS_PARSERS_BY_OPTION, build_declaration
from backwave_django.jobs.declare.registry import AnyJobType
lazy from backwave_django.jobs.declare.retention import narrow_wildcard_retention


def matches_any_name(pattern: str, names: Iterable[str]) -> bool:
    """Return whether ``pattern``, a key of ``JOB_OPTIONS``, matches one of ``names``.

    A wildcard that is meant for the project's jobs does not match the walks of its schedules.
    """
    return any(
        fnmatchcase(name, pattern) or fnmatchcase(readable_job_name(name), pattern)
        for name in names
        if pattern.startswith(WALK_PREFIX) or not name.startswith(WALK_PREFIX)
    )


class JobOptionOverrides:
    """A callable that applies ``JOB_OPTIONS`` to a job type.

    Raises ``ConfigurationError`` for an invalid entry.
    """

    def __init__(self, entries: Mapping[str, Mapping[str, object]]) -> None:
        # The most specific pattern comes last, so that it takes precedence. An exact name beats any
        # wildcard, and a longer pattern beats a shorter one.
        patterns = sorted(
            entries, key=lambda pattern: ("*" not in pattern, len(pattern.replace("*", "")))
        )
        self._entries = {
            pattern: _parse_override_entry(pattern, entries[pattern]) for pattern in patterns
        }

    def __call__(self, job_type: AnyJobType) -> None:
        """Apply every entry that matches the job type's name or one of its aliases."""
        overrides: dict[str, Any] = {}
        pattern_by_option: dict[str, str] = {}
        for pattern, options in self._select_entries(job_type).items():
            if "retention" in options:  # The periods merge by state.
                earlier = overrides.get("retention", job_type.code_declaration.retention)
                options["retention"] = frozendict({**earlier, **options["retention"]})
            overrides |= options
            pattern_by_option |= dict.fromkeys(options, pattern)
        merged = _merge_overrides(job_type.code_declaration, overrides)
        if overrides.get("retry") and merged.at_most_once and not merged.retry_on:
            raise ConfigurationError(
                f'BACKWAVE["JOB_OPTIONS"]["{pattern_by_option["retry"]}"] sets retry, '
                f"which has no effect: {job_type.wire_name} runs at most once.",
                'Set "retry_on" too, or "at_most_once": False.',
            )
        if overrides.get("own_process") is False and merged.needs_own_process:
            raise ConfigurationError(
                f'BACKWAVE["JOB_OPTIONS"]["{pattern_by_option["own_process"]}"] turns own_process '
                f'off, but {job_type.wire_name} has timeout_mode="kill", which needs a process.',
                'Set "timeout_mode": "signal" too, or remove "own_process".',
            )
        job_type.apply_settings(merged, pattern_by_option)

    def _select_entries(self, job_type: AnyJobType) -> dict[str, dict[str, Any]]:
        """Return the entries that match a job type.

        A wildcard such as ``"shop.*"`` must not make an at-most-once job retry by accident. So for
        such a job type, wildcard entries lose their ``retry`` and ``retry_on``.
        """
        entries = {
            pattern: dict(options)
            for pattern, options in self._entries.items()
            if matches_any_name(pattern, (job_type.wire_name, *job_type.aliases))
        }
        at_most_once = job_type.code_declaration.at_most_once
        for options in entries.values():
            at_most_once = options.get("at_most_once", at_most_once)
        for pattern, options in entries.items():
            # If the entry sets ``at_most_once`` itself, its retries are deliberate, and stay.
            if at_most_once and "*" in pattern and not options.get("at_most_once"):
                options.pop("retry", None)
                options.pop("retry_on", None)
            if "*" in pattern and "retention" in options:
                narrow_wildcard_retention(options, job_type.code_declaration)
        return entries


def _parse_override_entry(pattern: str, entry: Mapping[str, object]) -> dict[str, Any]:
    """Validate an entry as the decorator would, and return its values as in a ``Declaration``."""
    try:
        if unknown := entry.keys() - SETTINGS_PARSERS_BY_OPTION.keys():
            option = unknown.pop()
            raise InvalidOption(  # noqa: TRY301
                option, entry[option], f"use one of {', '.join(SETTINGS_PARSERS_BY_OPTION)}"
            )
        options = {
            option: SETTINGS_PARSERS_BY_OPTION[option](value, option)
            for option, value in entry.items()
        }
        declaration = build_declaration(None, **options)
    except InvalidOption as error:
        raise ConfigurationError(f'BACKWAVE["JOB_OPTIONS"]["{pattern}"] has {error}.') from None
    return {option: getattr(declaration, option) for option in options}


def _merge_overrides(declared: Declaration, overrides: Mapping[str, Any]) -> Declaration:
    """Return ``declared`` with ``overrides``, and adjust the options that depend on them."""
    merged = replace(declared, **overrides)
    if merged.at_most_once and merged.retry_on is None:
        # An at-most-once job retries only the exceptions that it lists.
        merged = replace(merged, retry_on=())
    if declared.at_most_once and not (
        merged.at_most_once or merged.retry_on or "retry_on" in overrides
    ):
        # The settings have turned ``at_most_once`` off, so the empty ``retry_on`` that it implied
        # goes too, and all exceptions are retried again.
        merged = replace(merged, retry_on=None)
    # A memory limit works only in a process of its own, so it goes if the settings turn that off.
    return merged if merged.needs_own_process else replace(merged, memory_limit=None)
