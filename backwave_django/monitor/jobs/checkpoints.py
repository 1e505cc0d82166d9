"""The steps, waits and positions that a job has saved, for display.

Each is a ``Checkpoint`` row, and the prefix of its name gives its kind. A ``WaitKind`` is a sleep,
a wait for an event or a ``ctx.gather``. A ``ValueKind`` holds a value, such as a step's result. A
``ReplayMarker`` is Backwave's own note for a replay. The only marker that is shown is ``RAISED``,
the exception of a step, whose value is ``CLEARED_EXCEPTION`` if the step is to run again.
"""

import json
from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime
from functools import reduce
from operator import or_
from typing import Final, NamedTuple
from uuid import UUID

from django.db.models import F, OuterRef, Q
from django.db.models.functions import Left, Length
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy, ngettext

from backwave_django.conf import get_config
from backwave_django.core.lifecycle.checkpoints import (
    CLEARED_EXCEPTION,
    EVENT_TIMED_OUT,
    POSITION_CHECKPOINT,
    SKIPPED_STEPS_CHECKPOINT,
    ReplayMarker,
    ValueKind,
    WaitKind,
    decode_wait_deadline,
    event_key,
    parse_checkpoint_name,
)
from backwave_django.core.lifecycle.states import JobState
from backwave_django.models import Checkpoint, Job
from backwave_django.monitor.formats import format_instant, format_number
from backwave_django.monitor.jobs.filters import has_rows_condition
from backwave_django.monitor.jobs.open_waits import checkpoint_queryset, get_open_waits
from backwave_django.monitor.jobs.parts import count_part_ids, find_part_ids
lazy from backwave_django.jobs.payload.exceptions import find_exception_class_name

#: The maximum number of steps that a page reads. A job may have a step for each row of a file.
MAX_STEPS_READ: Final = 200
#: The maximum number of characters of a result that a page reads.
MAX_RESULT_PREVIEW_CHARS: Final = 2_000
_IS_POSITION: Final = Q(name=POSITION_CHECKPOINT) | Q(name__startswith=ValueKind.POSITION.prefix)
_IS_INPUT: Final = Q(name__startswith=ValueKind.INPUT.prefix)
_HIDDEN_KINDS: Final = (
    ValueKind.WAITING,
    *(marker for marker in ReplayMarker if marker is not ReplayMarker.RAISED),
)
_IS_HIDDEN: Final = reduce(
    or_, (Q(name__startswith=kind.prefix) for kind in _HIDDEN_KINDS), _IS_INPUT
)
_MAX_WARNINGS: Final = 5
_CLEANUP_ADVICE: Final = gettext_lazy(
    "To clean up however the job finishes, enqueue a job with after=ctx.job_id and "
    'after_mode="on_any".'
)
_WAIT_KIND_LABELS: Final = {
    WaitKind.SNOOZE: gettext_lazy("sleep"),
    WaitKind.EVENT: gettext_lazy("event"),
    WaitKind.GATHER: gettext_lazy("gather"),
}


class DurableStepView(NamedTuple):
    """One step of a job: a call of ``ctx.remember``, a sleep, a wait for an event or a gather.

    ``at`` is when the call ended, or when the wait began. ``status`` has no sensitive data.
    ``result`` is the start of the encoded result or event, and is sensitive. ``part`` is the first
    job of a gather.
    """

    name: str
    kind: str
    at: datetime
    status: str
    result: str = ""
    is_wait: bool = False
    is_open: bool = False
    part: UUID | None = None


class SavedSteps(NamedTuple):
    """A job's last saved position and its latest steps.

    ``is_cut`` is true if older steps are left out.
    """

    position: Checkpoint | None = None
    steps: Sequence[DurableStepView] = ()
    is_cut: bool = False
    #: Warnings that a retry repeats a step, or that a cancellation skips one.
    warnings: Sequence[str] = ()


class _CheckpointPreview(NamedTuple):
    """A checkpoint with only the ``start`` of its value, whose full length is ``size``."""

    name: str
    start: str
    size: int
    saved_at: datetime


def read_saved_steps(job: Job, *, clock: datetime) -> SavedSteps:
    """Return a job's saved position and its steps, oldest first."""
    checkpoints = checkpoint_queryset().filter(job_id=job.pk)
    position = checkpoints.filter(_IS_POSITION).order_by("saved_at").last()
    # Adding 0 keeps the database from walking over the checkpoints of all jobs by their IDs.
    newest = checkpoints.exclude(_IS_POSITION | _IS_HIDDEN).order_by((F("id") + 0).desc())
    preview_rows = newest.values_list(
        "name", Left("value", MAX_RESULT_PREVIEW_CHARS), Length("value"), "saved_at"
    )
    newest_first = [_CheckpointPreview(*columns) for columns in preview_rows[:MAX_STEPS_READ]]
    rows = {row.name: row for row in reversed(newest_first)}
    is_cut = len(rows) == MAX_STEPS_READ
    open_wait_names = {wait.name for wait in get_open_waits(job)}
    steps = [
        _checkpoint_to_step(row, rows, open_wait_names, clock, is_cut=is_cut)
        for row in rows.values()
    ]
    warnings = [] if job.state == JobState.SUCCEEDED else _repeated_step_warnings(rows)
    if job.state == JobState.CANCELLED:
        warnings += map(describe_skipped_steps, read_steps_skipped_on_cancel([job.pk]).values())
    return SavedSteps(position, [step for step in steps if step is not None], is_cut, warnings)


def _repeated_step_warnings(rows: Mapping[str, _CheckpointPreview]) -> list[str]:
    """Return warnings about failed steps that a retry will repeat.

    A step gets a warning only if a later step has already been saved.
    """
    later_step = ""
    later_step_by_name = {}
    for row in reversed(list(rows.values())):
        kind, name = parse_checkpoint_name(row.name)
        if kind is ValueKind.RESULT:
            later_step = name
            continue
        may_be_repeated = kind is ReplayMarker.RAISED and row.start == CLEARED_EXCEPTION
        has_succeeded_since = name in rows
        if later_step and may_be_repeated and not has_succeeded_since:
            later_step_by_name[name] = later_step
    text = _("A retry repeats step “%(name)s”, although the later step “%(later)s” is saved.")
    pairs = list(later_step_by_name.items())[-_MAX_WARNINGS:]
    return [
        f"{text % {'name': name, 'later': later_step}} {_CLEANUP_ADVICE}"
        for name, later_step in pairs
    ]


def read_steps_skipped_on_cancel(job_ids: Iterable[UUID]) -> dict[UUID, list[str]]:
    """Return the names of the steps that a cancellation would skip, by job ID.

    An example is a step in a ``finally`` block.
    """
    # A job saves these names when it pauses at a wait, so only those of its last run count. If the
    # job is running again, use those of the run before.
    is_last = Q(run=F("job__run")) | Q(job__state=JobState.LEASED, run=F("job__run") - 1)
    rows = checkpoint_queryset().filter(is_last, job_id__in=job_ids, name=SKIPPED_STEPS_CHECKPOINT)
    return {job_id: json.loads(value) for job_id, value in rows.values_list("job_id", "value")}


def describe_skipped_steps(names: Sequence[str]) -> str:
    """Return the warning that the steps ``names`` will not run because the job was cancelled."""
    text = ngettext(
        "Step “%(names)s” will not run, because a cancelled job runs no further steps.",
        "Steps “%(names)s” will not run, because a cancelled job runs no further steps.",
        len(names),
    )
    return f"{text % {'names': '”, “'.join(names)}} {_CLEANUP_ADVICE}"


def _checkpoint_to_step(
    row: _CheckpointPreview,
    rows: Mapping[str, _CheckpointPreview],
    open_wait_names: set[str],
    clock: datetime,
    *,
    is_cut: bool,
) -> DurableStepView | None:
    """Return the step that a checkpoint stands for, or ``None`` if it gets no line of its own."""
    kind, name = parse_checkpoint_name(row.name)
    if isinstance(kind, WaitKind):
        return _build_wait_step(kind, name, rows, clock, is_waiting=name in open_wait_names)
    if kind is ValueKind.EVENT:
        # An event is shown as part of its wait, which may be among the rows that were left out.
        if is_cut or WaitKind.EVENT.key(name) in rows:
            return None
        status = _("sent before the job waited for it")
        return DurableStepView(
            name, str(_WAIT_KIND_LABELS[WaitKind.EVENT]), row.saved_at, status, row.start
        )
    if kind is ReplayMarker.RAISED:
        return DurableStepView(name, _("call"), row.saved_at, _describe_exception(row.start))
    return DurableStepView(row.name, _("call"), row.saved_at, _("done"), row.start)


def _describe_exception(saved: str) -> str:
    """Return the status of a step that has raised, from the start of its saved exception."""
    if saved == CLEARED_EXCEPTION:
        return _("failed, and may be repeated")
    return _("raised %(error)s") % {"error": find_exception_class_name(saved) or "?"}


def _build_wait_step(
    kind: WaitKind,
    name: str,
    rows: Mapping[str, _CheckpointPreview],
    clock: datetime,
    *,
    is_waiting: bool,
) -> DurableStepView:
    """Return the step for a sleep, a wait for an event, or a gather.

    ``is_waiting`` means that the job has paused at this wait, and has not run since. The wait may
    be over nonetheless.
    """
    row = rows[kind.key(name)]
    label = str(_WAIT_KIND_LABELS[kind])
    step = DurableStepView(name, label, row.saved_at, status="", is_wait=True, is_open=is_waiting)
    if kind is WaitKind.GATHER:
        status = _describe_gather(row, is_waiting=is_waiting)
        return step._replace(status=status, part=_find_first_gathered_job(row))

    # The event has a checkpoint of its own, with either its value or the mark of a timeout.
    event = rows.get(event_key(name)) if kind is WaitKind.EVENT else None
    if event is not None and event.start != EVENT_TIMED_OUT:
        status = _("received %(time)s") % {"time": format_instant(event.saved_at, now=clock)}
        return step._replace(status=status, result=event.start, is_open=False)

    is_marked_as_timed_out = event is not None
    until = decode_wait_deadline(row.start) or clock
    if until <= clock or is_marked_as_timed_out:
        text = _("ended %(time)s") if kind is WaitKind.SNOOZE else _("timed out %(time)s")
        step = step._replace(is_open=False)
    elif not is_waiting:
        text = _("not awaited at the moment, ends %(time)s")
    elif kind is WaitKind.SNOOZE:
        text = _("sleeping, ends %(time)s")
    else:
        text = _("waiting, times out %(time)s")
    return step._replace(status=text % {"time": format_instant(until, now=clock)})


def _describe_gather(row: _CheckpointPreview, *, is_waiting: bool) -> str:
    count = count_part_ids(value_length=row.size)
    if is_waiting:
        text = ngettext("gathering %(count)s job", "gathering %(count)s jobs", count)
    else:
        text = ngettext("%(count)s job", "%(count)s jobs", count)
    return text % {"count": format_number(count)}


def _find_first_gathered_job(row: _CheckpointPreview) -> UUID | None:
    part_ids = find_part_ids(row.start)
    return UUID(part_ids[0]) if part_ids else None


def read_gather_workflow_ids(steps: Iterable[DurableStepView]) -> dict[UUID, UUID | None]:
    """Map the first job of each ``ctx.gather`` in ``steps`` to the ID of its workflow."""
    first_job_ids = [step.part for step in steps if step.part is not None]
    if not first_job_ids:
        return {}
    jobs = Job.objects.using(get_config().database)
    return dict(jobs.filter(pk__in=first_job_ids).values_list("pk", "workflow"))


def read_position_saved_at(job_id: UUID) -> datetime | None:
    """Return when the job last saved its position."""
    positions = checkpoint_queryset().filter(_IS_POSITION, job_id=job_id)
    return positions.order_by("saved_at").values_list("saved_at", flat=True).last()


def has_any_saved_progress(job_ids: Iterable[UUID]) -> bool:
    """Return whether any of the jobs has saved a position, a step, a wait or done items."""
    jobs = Job.objects.using(get_config().database).filter(pk__in=list(job_ids))
    return jobs.filter(has_saved_progress_condition()).exists()


def has_saved_progress_condition() -> Q:
    """Match the jobs that a requeue would resume, unless it starts from the beginning."""
    checkpoints = checkpoint_queryset().exclude(_IS_INPUT).filter(job_id=OuterRef("pk"))
    return Q(item_record__isnull=False) | has_rows_condition(checkpoints)


def has_any_events(job_ids: Iterable[UUID]) -> bool:
    """Return whether any of the jobs has been sent an event."""
    # An event that was sent from outside belongs to no run of the job.
    events = checkpoint_queryset().filter(run=0, name__startswith=ValueKind.EVENT.prefix)
    return events.filter(job_id__in=job_ids).exists()
