"""What can be observed of a workload, in the order in which it happened."""

from collections.abc import Iterable
from datetime import timedelta
from typing import NamedTuple

from tests.release.start_order.workloads import HoldLifted, Job, LimitSet


class Arrived(NamedTuple):
    """A job was committed. ``hinted`` means that the pumps were told."""

    at: timedelta
    job: Job
    hinted: bool = True


class Claimed(NamedTuple):
    """A pump has asked for jobs of ``queues``, and has started ``jobs``."""

    at: timedelta
    jobs: tuple[Job, ...]
    exhausted: bool = False
    queues: tuple[str, ...] = ("default",)


class Ended(NamedTuple):
    """The outcome of a job was recorded, and with it any hold."""

    at: timedelta
    job: Job


type Entry = Arrived | Claimed | Ended | LimitSet | HoldLifted


def starts_in(log: Iterable[Entry]) -> list[tuple[timedelta, Job]]:
    """Return when each job started, in the order of the starts."""
    return [(entry.at, job) for entry in log if isinstance(entry, Claimed) for job in entry.jobs]
