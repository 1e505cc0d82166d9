"""The parts of a schedule's page that only one with ``each`` has."""

from collections.abc import Iterator
from datetime import datetime
from urllib.parse import urlencode

from django.utils.translation import gettext as _

from backwave_django.admin.display import cells
from backwave_django.core.celery_names import readable_job_name
from backwave_django.core.lifecycle.states import JobState
from backwave_django.jobs.tags import ROW_SCHEDULE_TAG
from backwave_django.monitor import ScheduleView
from backwave_django.monitor.formats import format_number
from backwave_django.monitor.row_schedules import read_ledger


def iter_rule_fields(view: ScheduleView) -> Iterator[tuple[str, object]]:
    """Yield the labels and values that say when the rows get their runs."""
    follows = view.follows
    yield _("Rule"), f"{view.rule} · {view.raw}"
    yield _("Time zone"), describe_zone(view)
    yield _("Job type"), readable_job_name(follows["job"])
    for label, name in (
        (_("Start"), "start"),
        (_("End"), "end"),
        (_("Starts within"), "within"),
        (_("Spread over"), "spread"),
    ):
        if name in follows:
            yield label, follows[name]
    if "at" not in follows:
        skips = follows.get("catch_up") == "skip"
        yield _("Missed runs"), _("skip them") if skips else _("make up for them with one job")
        yield _("Overlap"), _("skip if unfinished") if "no_overlap" in follows else _("allowed")
    yield _("Queue of walks"), view.schedule.queue


def describe_zone(view: ScheduleView) -> str:
    """Return the schedule's time zone, or the field that has each row's."""
    if "zone_field" not in view.follows:
        return view.follows["zone"]
    return _("each row's %(zone_field)s, or else %(zone)s") % view.follows


def iter_count_fields(view: ScheduleView, *, clock: datetime) -> Iterator[tuple[str, object]]:
    """Yield the labels and values of the last walk, and of what all walks have done."""
    ledger = read_ledger(view.schedule.name)
    yield _("Last walk"), cells.relative_time_html(ledger.walked_at if ledger else None, now=clock)
    yield _("Enqueued"), format_number(ledger.enqueued if ledger else 0)
    yield _("Cancelled"), format_number(ledger.cancelled if ledger else 0)
    yield _("Missed"), format_number(view.schedule.skipped)
    if ledger and ledger.overlapped:
        yield _("Skipped as overlaps"), format_number(ledger.overlapped)


def build_job_queries(view: ScheduleView) -> list[tuple[str, str]]:
    """Return the labels and query strings of the links to the jobs of the rows."""
    tag = {"tag": f"{ROW_SCHEDULE_TAG}={view.schedule.name}"}
    of_type = {"type": view.follows["job"], **tag}
    return [
        (_("Show the jobs of its rows"), urlencode(of_type)),
        # A row whose job could not be built has failed as a job of the walk's type.
        (_("Show their failures"), urlencode({"state": JobState.DEAD_LETTERED, **tag})),
        (_("Show the cancelled ones"), urlencode({"state": JobState.CANCELLED, **of_type})),
    ]
