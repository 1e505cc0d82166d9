"""The work of a walk's job; see ``store.schedules.walks``."""

from backwave_django.jobs.runtime.context import JobContext
from backwave_django.jobs.schedules import schedules
from backwave_django.store import default_store
lazy from backwave_django.core.schedules.row_runs import RowRun
lazy from backwave_django.store.schedules.walks import Walk, read_schedule, replace_stand_in


def run_walk(name: str, ctx: JobContext, *, row: str | None, run: str | None) -> object:
    """Walk the rows of a schedule, and return how many got each verdict, if any did.

    With ``row`` and ``run``, this job stands in for that row's, which it only enqueues.
    """
    store = default_store()
    schedule = schedules.following_rows()[name]
    if row is not None and (row_run := RowRun.decode(run)):
        stand_in = ctx.job_id
        ctx.remember_atomic(
            "enqueue",
            lambda: replace_stand_in(store, schedule, pk=row, run=row_run, stand_in=stand_in),
        )
        return None
    stored = read_schedule(store, name)
    is_manual = ctx.scheduled_for is None
    if stored is None or stored.retired_at is not None or not (stored.enabled or is_manual):
        return None
    counts = Walk(store, schedule, stored, between_pages=ctx.raise_if_cancelled).run(
        asked_at=ctx.leased.created_at, manual_walk=ctx.job_id if is_manual else None
    )
    return {verdict.name.lower(): count for verdict, count in counts.items()} or None
