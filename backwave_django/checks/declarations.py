"""Checks of what code declares: schedules, and job types that need their own process."""

from __future__ import annotations

from django.core import checks

from backwave_django.checks.settings import TAG
from backwave_django.core.errors import UsageError
from backwave_django.jobs.declare.registry import registry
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
