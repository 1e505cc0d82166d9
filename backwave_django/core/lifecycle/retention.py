"""How long ended jobs, and the records about them, are kept."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from typing import Final, Self

from backwave_django.core.durations import format_exact_duration
from backwave_django.core.settings.fields import SettingsSection, get_declared_settings, setting
from backwave_django.core.settings.validators import allow_none, duration_validator

#: The periods that one job type sets, by state. ``None`` keeps those jobs forever.
type TypePeriods = Mapping[str, timedelta | MinimumPeriod | None]
#: The periods of each job name and alias that a process knows, including those that set none.
type DeclaredPeriods = Mapping[str, TypePeriods]

WEEK: Final = timedelta(days=7)
MONTH: Final = timedelta(days=30)
_validate_max_age: Final = allow_none(duration_validator())


@dataclass(frozen=True)
class MinimumPeriod:
    """A type's period that gives way to a longer one of the job's group or project."""

    period: timedelta

    def __str__(self) -> str:
        return f"at least {format_exact_duration(self.period)}"


@dataclass(frozen=True, kw_only=True)
class JobRetention(SettingsSection):
    """Ages at which a purge may delete ended jobs. ``None`` keeps them forever."""

    succeeded: timedelta | None = setting(
        _validate_max_age,
        WEEK,
        meaning="Jobs that succeeded. "
        "[A schedule's last success](#the-last-success-of-a-schedule) can stay longer.",
    )
    cancelled: timedelta | None = setting(_validate_max_age, WEEK, meaning="Cancelled jobs.")
    expired: timedelta | None = setting(
        _validate_max_age, WEEK, meaning="Jobs that had not started when their deadline passed."
    )
    dead_lettered: timedelta | None = setting(
        _validate_max_age, MONTH, meaning="Dead-lettered jobs."
    )
    quarantined: timedelta | None = setting(_validate_max_age, MONTH, meaning="Quarantined jobs.")

    @classmethod
    def from_shorthand(cls, value: object) -> Self | None:
        """Return the retention that a setting's ``value`` means, or ``None`` if it is invalid.

        The value ``None`` means a retention that keeps everything.
        """
        if value is not None:
            return super().from_shorthand(value)
        return cls(**{declaration.attribute: None for declaration in get_declared_settings(cls)})

    @property
    def deletes_anything(self) -> bool:
        """Whether anything is ever deleted."""
        return any(age is not None for age in self.values().values())

    def merge_keeping_longest(self, other: JobRetention) -> JobRetention:
        """Return the retention that keeps each job for the longer of both times."""
        ages = self.values(JobRetention)
        return JobRetention(
            **{state: longer_period(age, getattr(other, state)) for state, age in ages.items()}
        )


def longer_period(first: timedelta | None, second: timedelta | None) -> timedelta | None:
    """Return the longer of two periods. ``None`` means forever."""
    return None if first is None or second is None else max(first, second)


@dataclass(frozen=True, kw_only=True)
class Retention(JobRetention):
    """The project's retention of jobs and records.

    ``by_queue`` overrides it for some queues.
    """

    operator_actions: timedelta | None = setting(
        _validate_max_age,
        timedelta(days=365),
        meaning="Audit log entries, and the records of past failures and pumps.",
    )
    dead_pumps: timedelta | None = setting(
        _validate_max_age,
        timedelta(days=1),
        meaning="Pumps that are no longer running, on the Pumps page.",
    )
    attempt_counts: timedelta | None = setting(
        _validate_max_age,
        WEEK,
        meaning=(
            "Attempt counts, in 5-minute intervals. Totals for "
            "[metrics](../how-to/operate/monitor.md#prometheus-metrics) are kept."
        ),
    )
    by_queue: tuple[tuple[str, JobRetention], ...] = ()

    @property
    def deletes_anything(self) -> bool:
        """Whether anything is ever deleted."""
        return super().deletes_anything or any(
            retention.deletes_anything for _, retention in self.by_queue
        )

    def with_group_overrides(
        self, groups: Iterable[tuple[Iterable[str], JobRetention]]
    ) -> Retention:
        """Return a copy that uses each worker group's retention for that group's queues.

        If groups share a queue, the longest retention applies.
        """
        retention_by_queue: dict[str, JobRetention] = {}
        for queues, retention in groups:
            for queue in queues:
                retention_by_queue[queue] = retention.merge_keeping_longest(
                    retention_by_queue.get(queue, retention)
                )
        default = JobRetention(**self.values(JobRetention))
        return replace(
            self, by_queue=tuple(item for item in retention_by_queue.items() if item[1] != default)
        )

    def get_period(self, kind: str, *, queue: str = "") -> timedelta | None:
        """Return how long rows of ``kind`` are kept, or ``None`` if forever.

        ``kind`` names a setting of this class: an ended state of the jobs in ``queue``, or a kind
        of record.
        """
        period: timedelta | None = getattr(dict(self.by_queue).get(queue, self), kind)
        return period

    def purge_cutoff(self, kind: str, *, queue: str = "", now: datetime) -> datetime | None:
        """Return the time before which rows of ``kind`` are deleted, or ``None`` to keep all."""
        period = self.get_period(kind, queue=queue)
        return None if period is None else now - period
