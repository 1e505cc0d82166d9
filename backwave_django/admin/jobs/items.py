"""The section of a job's page that says which of its items are left, and why."""

from typing import Final

from django.utils.translation import gettext as _
from msgspec import Struct

from backwave_django.core.lifecycle.items import FailedItems, ItemRecord
from backwave_django.core.lifecycle.states import JobState
from backwave_django.jobs.masking.quotes import JobSecrets
from backwave_django.models import Job
from backwave_django.monitor import redaction

_MAX_ROWS: Final = 50


class ItemsRow(Struct, frozen=True):
    """Some unfinished items of a job, with their error. Fields that are hidden are empty."""

    count: int
    status: str
    error_class: str
    message: str
    values: str


class ItemsSection(Struct, frozen=True):
    """How many of a job's items are done, and what keeps the others."""

    done: int
    total: int
    rows: list[ItemsRow]
    is_cut: bool


def build_items_section(
    job: Job, secrets: JobSecrets, *, may_see_sensitive: bool
) -> ItemsSection | None:
    """Return the section for a job with ``batch``, or ``None`` if it has no record of its items."""
    record = ItemRecord.decode(job.item_record)
    # A worker of a release without such records leaves them behind when the job succeeds.
    if record is None or job.state == JobState.SUCCEEDED:
        return None
    known = {*record.done, *(index for each in record.failed for index in each.indexes)}
    entries: list[tuple[tuple[int, ...], str, FailedItems | None]] = [
        (each.indexes, _("Gave up") if each.has_given_up else _("Failed"), each)
        for each in record.failed
    ]
    if others := tuple(index for index in range(record.count) if index not in known):
        entries = [(others, _("Not done yet"), None), *entries]
    render = redaction.prepare_masked_items(job, record) if may_see_sensitive else None
    rows = [
        ItemsRow(
            count=len(indexes),
            status=status,
            error_class=failed.error_class if failed else "",
            message=secrets.mask(failed.message) if failed and may_see_sensitive else "",
            values=render(indexes) if render else "",
        )
        for indexes, status, failed in entries[:_MAX_ROWS]
    ]
    return ItemsSection(len(record.done), record.count, rows, is_cut=len(entries) > _MAX_ROWS)
