"""The check, before a deploy, that this code can run the stored jobs and schedules."""

from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager
from functools import partial
from typing import Final, NamedTuple
from uuid import UUID

from backwave_django.conf import get_config
from backwave_django.core import bounds
from backwave_django.core.errors import UndecodablePayload, ValueDoesNotFit
from backwave_django.core.lifecycle.checkpoints import (
    CLEARED_EXCEPTION,
    EVENT_TIMED_OUT,
    ReplayMarker,
    ValueKind,
    checkpoint_kind,
    is_handle_key,
)
from backwave_django.core.lifecycle.job import to_job_type_version
from backwave_django.core.lifecycle.states import JobState
from backwave_django.core.signals import SavedByNewerVersion
from backwave_django.jobs.declare.job_type import get_typed_arguments
from backwave_django.jobs.declare.registry import UnrunnableJob, declared_limits, resolve_stored_job
from backwave_django.jobs.payload.encryption import NoDecryptionKey
from backwave_django.jobs.payload.exceptions import decode_exception, decrypt_exception
from backwave_django.jobs.runtime.checkpoints import raise_if_saved_by_newer_version
from backwave_django.jobs.runtime.saved_codec import decode_checkpoint_value
from backwave_django.logs import warn_once
from backwave_django.models import Checkpoint, Job, Limit, Schedule
from backwave_django.monitor.migrations import find_unapplied
from backwave_django.monitor.schedules import iter_one_schedule_per_call_kind
from backwave_django.store.backends import backend_for_alias
from backwave_django.store.opening import connection
from backwave_django.store.reads.job_order import pagination_segments_for_state
from backwave_django.store.reads.pagination import iter_row_batches

#: The columns of a stored call. The tables may still be those of the release before.
_CALL_COLUMNS: Final = ("wire_name", "payload", "payload_version")
#: The maximum number of distinct problems. Each damaged payload may have one of its own.
MAX_PROBLEMS: Final = 100
_SAVED_EXCEPTION_WARNING: Final = (
    "a step of %s has saved a %s.%s, which this process cannot rebuild: restore that class if you "
    "have removed it, or the job will be dead-lettered"
)
_PLAIN_ARGUMENT_WARNING: Final = (
    "stored jobs or schedules of %s will get plain data for argument %r, not the class in its "
    "annotation: add an upcast that creates the instance"
)


class UnrunnableWork(NamedTuple):
    """Waiting jobs, or a schedule, that this code cannot run, and why."""

    wire_name: str
    problem: str
    #: The name of the schedule; empty for jobs.
    schedule: str = ""


def find_unrunnable_work() -> tuple[Counter[UnrunnableWork], int]:
    """Return the jobs and schedules that this code cannot run, and how many jobs were checked.

    They are counted by problem. This only reads, in short steps, and works before the migrations of
    this release are applied.
    """
    problem_counts: Counter[UnrunnableWork] = Counter()
    checked_count = 0
    tables = connection().introspection.table_names()
    if Job._meta.db_table not in tables:  # noqa: SLF001 - public in Django
        return problem_counts, checked_count  # the first deploy
    for jobs in _iter_unfinished_job_batches():
        checked_count += len(jobs)
        checkpoints = _read_checkpoints(jobs) if Checkpoint._meta.db_table in tables else {}  # noqa: SLF001 - _meta is public.
        for job in jobs:
            problem = _explain_why_unrunnable(job, checkpoints.get(job.pk, ()))
            if problem is None:
                continue
            unrunnable = UnrunnableWork(job.wire_name, problem)
            if unrunnable not in problem_counts and len(problem_counts) >= MAX_PROBLEMS:
                unrunnable = UnrunnableWork(job.wire_name, "other problems")
            problem_counts[unrunnable] += 1
    with _read_only_transaction():
        # Schedules without an owner were made in the admin. Those that code declares need no check,
        # because migrate updates or retires them.
        manual_schedules = Schedule.objects.using(get_config().database).filter(
            owner=None, retired_at=None
        )
        schedules = list(manual_schedules.only("name", *_CALL_COLUMNS))
        if _is_saved_schedules_migration_applied():
            # There may be very many schedules from save_schedule(), so check one of each kind.
            schedules.extend(iter_one_schedule_per_call_kind(using=manual_schedules.db))
        for schedule in schedules:
            problem = _explain_why_unrunnable(schedule)
            if problem is not None:
                problem_counts[UnrunnableWork(schedule.wire_name, problem, schedule.name)] += 1
    return problem_counts, checked_count


def _is_saved_schedules_migration_applied() -> bool:
    return not any(name.endswith("_saved_schedules") for name in find_unapplied(connection()))


def find_limits_inheriting_declared_rate() -> list[str]:
    """Return the keys of operators' limits that will inherit the declared rate after ``migrate``.

    Before migration 0011, an operator's limit without a rate also removed the declared rate.
    """
    if Limit._meta.db_table not in connection().introspection.table_names():  # noqa: SLF001 - _meta is public.
        return []
    if "0011_one_kind_of_limit" not in find_unapplied(connection()):
        return []
    declared = declared_limits()
    rated_prefixes = [
        key.removesuffix("*") for key, limit in declared.limits.by_key.items() if limit.rate
    ]
    rows = Limit.objects.using(get_config().database).filter(rate=None).exclude(source="code")
    return [
        key
        for key in rows.order_by("key").values_list("key", flat=True)
        if any(
            # Either the declared limit covers the key, or the key is a pattern that covers it.
            key.startswith(prefix) or prefix.startswith(key.removesuffix("*"))
            for prefix in rated_prefixes
        )
    ]


def _iter_unfinished_job_batches() -> Iterator[list[Job]]:
    for state in (JobState.LEASED, JobState.SCHEDULED, JobState.AWAITING):
        for segment in pagination_segments_for_state(state):
            rows = Job.objects.using(get_config().database).only(*_CALL_COLUMNS, *segment.columns)
            batches = iter_row_batches(
                rows.filter(segment.condition), segment, size=bounds.MAX_BATCH
            )
            while True:
                with _read_only_transaction():
                    batch = next(batches, None)
                if batch is None:
                    break
                yield batch


def _read_checkpoints(jobs: list[Job]) -> dict[UUID, list[Checkpoint]]:
    checkpoints_by_job: dict[UUID, list[Checkpoint]] = {}
    rows = Checkpoint.objects.using(get_config().database).filter(job__in=jobs)
    with _read_only_transaction():
        for row in rows.exclude(value=EVENT_TIMED_OUT).only("job", "name", "value", "version"):
            checkpoints_by_job.setdefault(row.job_id, []).append(row)
    return checkpoints_by_job


def _explain_why_unrunnable(
    call: Job | Schedule, checkpoints: Iterable[Checkpoint] = ()
) -> str | None:
    """Return why this code cannot read the call or its saved values, or ``None`` if it can."""
    routed = resolve_stored_job(call.wire_name, call.payload, call.payload_version)
    if isinstance(routed, UnrunnableJob):
        return getattr(routed.error, "problem", "unknown type")
    job_type, arguments = routed
    for name in get_typed_arguments(job_type).find_plain(*arguments):
        warn_once(_PLAIN_ARGUMENT_WARNING, call.wire_name, name)
    for checkpoint in checkpoints:
        if is_handle_key(checkpoint.name):  # Only the purge reads it.
            continue
        kind = checkpoint_kind(checkpoint.name)
        is_position = kind is ValueKind.POSITION
        version = to_job_type_version(checkpoint.version)
        upcast = partial(job_type.position_from, version=version) if is_position else None
        where = "position" if is_position else "a saved result or event"
        try:
            raise_if_saved_by_newer_version(version, known=job_type.version)
            # Markers are Backwave's own notes for a replay. Of those, only a saved exception
            # depends on the project's code.
            if not isinstance(kind, ReplayMarker):
                decode_checkpoint_value(
                    checkpoint.value, wire_name=call.wire_name, where=where, upcast=upcast
                )
            elif kind is ReplayMarker.RAISED:
                _check_saved_exception(checkpoint.value, wire_name=call.wire_name)
        except (SavedByNewerVersion, ValueDoesNotFit, NoDecryptionKey) as error:
            return str(error)
        except Exception as error:  # an upcaster is the project's code
            value_kind = "position" if is_position else "result"
            return (
                f"reading a saved {value_kind} of version {version} raised {type(error).__name__}"
            )
    return None


def _check_saved_exception(text: str, *, wire_name: str) -> None:
    if text == CLEARED_EXCEPTION:
        return
    saved = decrypt_exception(text)
    try:
        decode_exception(text)
    except UndecodablePayload:  # Some classes, such as botocore's, exist only once a job has run.
        warn_once(_SAVED_EXCEPTION_WARNING, wire_name, saved["module"], saved["class"])


def _read_only_transaction() -> AbstractContextManager[None]:
    db_connection = connection()
    return backend_for_alias(db_connection.alias).read_only_transaction(db_connection)
