"""The steps, waits and positions that a job has saved, for display.

Here, a *checkpoint* is any row of the ``Checkpoint`` table, and the prefix of its name says what it
holds. A *gather* is a call of ``ctx.gather``, which waits for the job's parts.
"""

import json
import re
from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime
from functools import reduce
from operator import or_
from typing import Final, NamedTuple
from uuid import UUID

from django.db.models import F, OuterRef, Q, QuerySet
from django.db.models.functions import Left, Length
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy, ngettext

from backwave_django.conf import get_config
from backwave_django.core.lifecycle.checkpoints import (
    ALL_WAITS_CHECKPOINT,
    CHOICES_CHECKPOINT,
    CLEARED_EXCEPTION,
    EVENT_PREFIX,
    EVENT_TIMED_OUT,
    INPUT_PREFIX,
    LOOP_PREFIX,
    POSITION_CHECKPOINT,
    RESERVED_NAME_PREFIXES,
    SKIPPED_STEPS_CHECKPOINT,
    WAIT_PREFIXES,
    WAITING_CHECKPOINT,
    ReplayMarker,
    Wait,
    WaitKind,
    decode_wait_deadline,
    decode_waits,
    event_key,
)
from backwave_django.core.lifecycle.states import JobState
from backwave_django.jobs import ports
from backwave_django.models import Checkpoint, Job
from backwave_django.monitor.formats import format_instant, format_number
from backwave_django.monitor.jobs.filters import has_rows_condition
from backwave_django.monitor.jobs.lines import read_line_labels

#: The maximum number of steps that a page reads. A job may have a step for each row of a file.
MAX_STEPS_READ: Final = 200
#: The maximum number of characters of a result that a page reads.
MAX_RESULT_PREVIEW_CHARS: Final = 2_000
#: The length of a job's ID in the list of a gather, with its quotes and its comma.
_ENCODED_JOB_ID_LENGTH: Final = 35
_RAISED_PREFIX: Final = f"{ReplayMarker.RAISED} "
_IS_POSITION: Final = Q(name=POSITION_CHECKPOINT) | Q(name__startswith=LOOP_PREFIX)
_IS_INPUT: Final = Q(name__startswith=INPUT_PREFIX)
_HIDDEN_NAME_PREFIXES: Final = (
    WAITING_CHECKPOINT,
    *(f"{mark} " for mark in ReplayMarker if mark is not ReplayMarker.RAISED),
)
_IS_HIDDEN: Final = reduce(
    or_, (Q(name__startswith=each) for each in _HIDDEN_NAME_PREFIXES), _IS_INPUT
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
_WAITING_STATE_LABELS: Final = {
    WaitKind.EVENT: gettext_lazy("waiting for an event"),
    WaitKind.GATHER: gettext_lazy("gathering"),
    WaitKind.SNOOZE: gettext_lazy("sleeping"),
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


def _checkpoint_queryset(using: str | None = None) -> QuerySet[Checkpoint]:
    return Checkpoint.objects.using(using or get_config().database)


def read_saved_steps(job: Job, *, clock: datetime) -> SavedSteps:
    """Return a job's saved position and its steps, oldest first."""
    checkpoints = _checkpoint_queryset().filter(job_id=job.pk)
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
        is_step_result = not row.name.startswith(RESERVED_NAME_PREFIXES)
        if is_step_result:
            later_step = row.name
            continue
        # The checkpoint of an exception has two words in front of its step's name.
        name = row.name.split(" ", 2)[-1]
        may_be_repeated = row.name.startswith(_RAISED_PREFIX) and row.start == CLEARED_EXCEPTION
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
    # While a job is running, its last wait is all that is known of it.
    is_last = Q(run=F("job__run")) | Q(job__state=JobState.LEASED, run=F("job__run") - 1)
    rows = _checkpoint_queryset().filter(is_last, job_id__in=job_ids, name=SKIPPED_STEPS_CHECKPOINT)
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
    prefix, _space, name = row.name.partition(" ")
    if row.name.startswith(WAIT_PREFIXES):
        return _build_wait_step(
            WaitKind(prefix), name, rows, clock, is_waiting=name in open_wait_names
        )
    if row.name.startswith(EVENT_PREFIX):
        # An event is shown as part of its wait, which may be among the rows that were left out.
        if is_cut or WaitKind.EVENT.key(name) in rows:
            return None
        status = _("sent before the job waited for it")
        return DurableStepView(
            name, str(_WAIT_KIND_LABELS[WaitKind.EVENT]), row.saved_at, status, row.start
        )
    if row.name.startswith(_RAISED_PREFIX):
        status = _describe_exception(row.start)
        return DurableStepView(name.partition(" ")[2], _("call"), row.saved_at, status)
    return DurableStepView(row.name, _("call"), row.saved_at, _("done"), row.start)


def _describe_exception(saved: str) -> str:
    """Return the status of a step that has raised, from the start of its saved exception."""
    if saved == CLEARED_EXCEPTION:
        return _("failed, and may be repeated")
    # The JSON may be cut off, so it cannot be parsed. This finds the class without its module.
    class_match = re.search(r'"class":"(?:[^"]*\.)?(\w+)"', saved)
    return _("raised %(error)s") % {"error": class_match[1] if class_match else "?"}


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
    # The value is a JSON list of job IDs, of which only the start was read. All IDs are equally
    # long, so the length of the value gives their number.
    count = row.size // _ENCODED_JOB_ID_LENGTH
    if is_waiting:
        text = ngettext("gathering %(count)s job", "gathering %(count)s jobs", count)
    else:
        text = ngettext("%(count)s job", "%(count)s jobs", count)
    return text % {"count": format_number(count)}


def _find_first_gathered_job(row: _CheckpointPreview) -> UUID | None:
    first_id = re.match(r'\["([0-9a-f]{32})"', row.start)
    return UUID(first_id[1]) if first_id else None


def get_open_waits(job: Job) -> Sequence[Wait]:
    """Return the sleeps, events and gathers that a job is waiting for now."""
    if not hasattr(job, "waits"):
        prefetch_open_waits([job])
    waits: Sequence[Wait] = vars(job)["waits"]
    return waits


def read_awaited_events(jobs: Sequence[Job], *, using: str) -> dict[UUID, tuple[str, ...]]:
    """Return, by job ID, the events that jobs have paused for, and that can still be sent."""
    paused = [job for job in jobs if job.run and job.state == JobState.SCHEDULED]
    prefetch_open_waits(paused, using=using)
    waits = {
        (job.pk, event_key(wait.name)): wait
        for job in paused
        for wait in get_open_waits(job)
        if wait.kind is WaitKind.EVENT
    }
    if not waits:
        return {}
    job_ids = {job_id for job_id, _key in waits}
    keys = {key for _job_id, key in waits}
    events = _checkpoint_queryset(using).filter(job_id__in=job_ids, name__in=keys)
    sent = set(events.values_list("job_id", "name"))
    now = ports.get_ports().now()
    names: dict[UUID, tuple[str, ...]] = {}
    for (job_id, key), wait in waits.items():
        if (job_id, key) not in sent and wait.until and wait.until > now:
            names[job_id] = (*names.get(job_id, ()), wait.name)
    return names


def read_event_choices(job: Job) -> dict[str, dict[str, str]]:
    """Return the ``choices`` of a job's current waits: encoded values, by event and by label."""
    rows = _checkpoint_queryset().filter(job_id=job.pk, name=CHOICES_CHECKPOINT, run=job.run)
    choices: dict[str, dict[str, str]] = json.loads(
        rows.values_list("value", flat=True).first() or "{}"
    )
    return choices


def has_open_wait_condition() -> Q:
    """Match the scheduled jobs that are paused at a sleep or an event, like ``get_open_waits``."""
    waits = Checkpoint.objects.filter(
        job_id=OuterRef("pk"), name=WAITING_CHECKPOINT, run=OuterRef("run")
    )
    return Q(run__gt=0, fingerprint__isnull=True) & has_rows_condition(waits)


def prefetch_open_waits(jobs: Sequence[Job], *, using: str | None = None) -> None:
    """Load what each job is waiting for, and cache it on the ``Job`` object.

    This takes one statement.
    """
    values: dict[UUID, dict[str, str]] = {}
    # Only a job that has run, is waiting again and has not failed can be paused at a wait.
    runs = {
        job.pk: job.run
        for job in jobs
        if job.run
        and job.state in {JobState.SCHEDULED, JobState.AWAITING}
        and job.fingerprint is None
        and getattr(job, "has_saved", True)  # read_job() notes if it has no checkpoints.
    }
    if runs:
        rows = _checkpoint_queryset(using).filter(
            job_id__in=runs, name__in=[WAITING_CHECKPOINT, ALL_WAITS_CHECKPOINT]
        )
        for job_id, run, name, value in rows.values_list("job_id", "run", "name", "value"):
            if run == runs[job_id]:  # The waits of earlier runs are over.
                values.setdefault(job_id, {})[name] = value
    for job in jobs:
        vars(job)["waits"] = decode_waits(values.get(job.pk, {}))


def read_wait_labels(jobs: Sequence[Job], *, clock: datetime) -> dict[UUID, str]:
    """Return a label for each job that is in a wait, by job ID.

    Examples are "sleeping" and "in line".
    """
    prefetch_open_waits([job for job in jobs if not hasattr(job, "waits")])
    labels = {}
    for job in jobs:
        kinds = {wait.kind for wait in get_open_waits(job)}
        if kinds and (job.state == JobState.AWAITING or job.due_at > clock):
            labels[job.pk] = next(
                str(text) for kind, text in _WAITING_STATE_LABELS.items() if kind in kinds
            )
    maybe_in_line = (job for job in jobs if job.state == JobState.AWAITING and job.unique_key)
    return read_line_labels(maybe_in_line) | labels


def read_gather_workflow_ids(steps: Iterable[DurableStepView]) -> dict[UUID, UUID | None]:
    """Map the first job of each ``ctx.gather`` in ``steps`` to the ID of its workflow."""
    first_job_ids = [step.part for step in steps if step.part is not None]
    if not first_job_ids:
        return {}
    jobs = Job.objects.using(get_config().database)
    return dict(jobs.filter(pk__in=first_job_ids).values_list("pk", "workflow"))


def read_position_saved_at(job_id: UUID) -> datetime | None:
    """Return when the job last saved its position."""
    positions = _checkpoint_queryset().filter(_IS_POSITION, job_id=job_id)
    return positions.order_by("saved_at").values_list("saved_at", flat=True).last()


def saved_progress_queryset() -> QuerySet[Checkpoint]:
    """Return the positions, steps and waits that jobs have saved."""
    return _checkpoint_queryset().exclude(_IS_INPUT)


def has_any_saved_progress(job_ids: Iterable[UUID]) -> bool:
    """Return whether any of the jobs has saved a position, a step or a wait."""
    return saved_progress_queryset().filter(job_id__in=job_ids).exists()


def has_any_events(job_ids: Iterable[UUID]) -> bool:
    """Return whether any of the jobs has been sent an event."""
    # An event that was sent from outside belongs to no run of the job.
    events = _checkpoint_queryset().filter(run=0, name__startswith=EVENT_PREFIX)
    return events.filter(job_id__in=job_ids).exists()
