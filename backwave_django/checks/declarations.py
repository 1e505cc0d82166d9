"""Checks of what code declares: schedules, and job types that need their own process."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import suppress

from django.core import checks

from backwave_django.checks.settings import TAG
from backwave_django.compat.limits import SameKey
from backwave_django.conf import get_config
from backwave_django.core.errors import ConfigurationError, UsageError
from backwave_django.jobs.declare.registry import AnyJobType, registry
from backwave_django.jobs.schedules import schedules
from backwave_django.pumps.limitations import CAN_ISOLATE, IS_LINUX


@checks.register(TAG)
def check_own_process(**_kwargs: object) -> list[checks.CheckMessage]:
    """Warn about job types that need their own process but cannot get one."""
    wanting = [
        job_type.wire_name
        for job_type in registry.all()
        if (job_type.own_process and not CAN_ISOLATE) or (job_type.memory_limit and not IS_LINUX)
    ]
    if not wanting:
        return []
    return [
        checks.Warning(
            f"{wanting[0]!r} cannot be isolated here: own_process needs Linux or macOS, and "
            "memory_limit needs Linux. Its jobs run without them.",
            hint="Run the pumps on Linux.",
            id="backwave.W009",
        )
    ]


@checks.register(TAG)
def check_slips(**_kwargs: object) -> list[checks.CheckMessage]:
    """Warn about declarations that are valid, but probably do not do what they seem to."""
    return [
        checks.Warning(
            f"Job type {each.wire_name!r} may not do what you mean: it {text}",
            hint=hint,
            id="backwave.W077",
        )
        for each in registry.all()
        for text, hint in _slips(each)
    ]


def _slips(job_type: AnyJobType) -> Iterator[tuple[str, str]]:
    name, key = job_type.wire_name, job_type.unique and job_type.unique.key
    with suppress(ConfigurationError):  # Another check reports it.
        if name != job_type.queue and name in get_config().queues:
            yield f"runs in queue {job_type.queue!r}.", f'To choose a queue, pass queue="{name}".'
    if isinstance(key, str) and re.search(r"\{\w*\}|%\(\w+\)s", key):
        yield f"has the same key for all jobs: {key!r}.", "Pass a function as unique=."
    for limit in job_type.limits:
        if isinstance(limit.by, SameKey):
            yield f"has one limit for all jobs: {limit.by.key!r}.", "Pass by=, or remove the *."


@checks.register(TAG)
def check_schedules(**_kwargs: object) -> list[checks.CheckMessage]:
    """Report declared schedules that cannot be stored: bad arguments, or a duplicate name."""
    try:
        schedules.specs()
    except UsageError as error:
        return [
            checks.Error(
                f"A schedule in your code is not valid: {error}.",
                hint="Fix the arguments of @backwave.schedule or backwave.add_schedule.",
                id="backwave.E033",
            )
        ]
    return []
