"""Walks the schedules with ``each`` in a harness, without jobs.

A walk for each virtual minute would take most of an hour for a month. So the harness walks whenever
it runs jobs, and moves its clock to the next time of a row.
"""

from collections.abc import Collection, Iterator
from contextlib import AbstractContextManager, nullcontext
from datetime import datetime

from backwave_django.core.schedules.row_runs import Verdict
from backwave_django.jobs.runtime.carried import import_tenants_module
from backwave_django.jobs.schedules import schedules
from backwave_django.monitor.schedules import is_global_pause_active
from backwave_django.store.schedules.walks import Walk, read_schedule
from backwave_django.store.sql.session import Session


def walk_inline(session: Session, chosen: Collection[str] | None) -> int:
    """Walk the chosen schedules now, and return how many jobs that has enqueued."""
    with _in_public_schema():
        return sum(walk.run()[Verdict.RUN] for walk in _iter_walks(session, chosen))


def find_next_row_time(session: Session, chosen: Collection[str] | None) -> datetime | None:
    """Return when a row of the chosen schedules next gets a run, or ``None``."""
    with _in_public_schema():
        times = [walk.find_next_time() for walk in _iter_walks(session, chosen)]
    return min(filter(None, times), default=None)


def _iter_walks(session: Session, chosen: Collection[str] | None) -> Iterator[Walk]:
    for name, schedule in schedules.following_rows().items():
        if chosen is None or name in chosen or schedule.job_type.wire_name in chosen:
            stored = read_schedule(session, name)
            if stored and stored.is_active and not is_global_pause_active(session.clock()):
                yield Walk(session, schedule, stored)


def _in_public_schema() -> AbstractContextManager[object]:
    tenants = import_tenants_module()
    return tenants.in_public_schema() if tenants else nullcontext()
