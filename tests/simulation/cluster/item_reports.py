"""What a simulated function with ``batch`` reports about its items."""

from collections.abc import Callable
from datetime import datetime
from typing import NamedTuple

from backwave_django.core.driver import events as e
from backwave_django.core.lifecycle.items import ItemRecord
from backwave_django.core.lifecycle.job import LeasedJob
from tests.simulation.plans import Plan

#: The kinds of behaviour whose errors a function passes to ``ctx.fail``.
ERROR_KINDS = ("give up", "raise", "snooze")


class Item(NamedTuple):
    """An item that a function gets. ``result`` is "done", an error's kind, or ``None``."""

    job: LeasedJob
    index: int
    result: str | None


def list_items(plan: Plan, call: LeasedJob) -> list[Item]:
    """Return the items that a call gets, each with what the function will report about it."""
    return [
        Item(job, index, _choose_result(plan.roll("item", job.job_id.int, job.run, index)))
        for job in (call.jobs if call.batch_key else ())
        for index in _read_record(job).iter_pending()
    ]


def build_call_report(
    call: LeasedJob, items: list[Item], *, build_error: Callable[[str], e.OwnEnd], now: datetime
) -> e.CallReport | None:
    """Return the report that a worker makes of these results, if it makes any."""
    reports = []
    for job in call.jobs:
        indexes: dict[str | None, tuple[int, ...]] = {}
        for item in items:
            if item.job.lease_id == job.lease_id:
                indexes[item.result] = (*indexes.get(item.result, ()), item.index)
        if not (job.item_record or any(indexes)):
            continue
        earlier = _read_record(job)
        done = (*earlier.done, *indexes.get("done", ()))
        failed = tuple(
            e.ItemsWithError(indexes[kind], number)
            for number, kind in enumerate(ERROR_KINDS)
            if kind in indexes
        )
        record = ItemRecord(earlier.digest, earlier.count, done, earlier.given_up)
        reports.append(e.JobReport(job.lease_id, record, failed, indexes.get(None, ())))
    if not reports:
        return None
    has_progressed = any(item.result == "done" for item in items)
    return e.CallReport(tuple(reports), tuple(map(build_error, ERROR_KINDS)), has_progressed, now)


def _read_record(job: LeasedJob) -> ItemRecord:
    return ItemRecord.decode(job.item_record) or ItemRecord("simulated", job.batch_items or 1)


def _choose_result(roll: float) -> str | None:
    for limit, result in ((0.08, "give up"), (0.14, "raise"), (0.17, "snooze"), (0.45, "done")):
        if roll < limit:
            return result
    return None
