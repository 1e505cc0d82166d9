"""The results, markers and chords of Celery's tasks, on Django's connection.

``celery_broker`` explains markers and chords. The results of a chord's members are stored as
``CeleryPart`` rows. A ``prefix`` is the beginning that the job names of Celery's tasks share.
"""

from collections.abc import Iterable, Sequence
from contextlib import AbstractContextManager
from datetime import datetime, timedelta
from itertools import batched
from typing import Final
from uuid import UUID

from django.db import connections
from django.db.models import BinaryField, F, Func, QuerySet, Value
from django.utils import timezone
from msgspec import Struct

from backwave_django.conf import get_config
from backwave_django.core.bounds import PURGE_BATCH
from backwave_django.models import Job
from backwave_django.models.celery import CeleryChord, CeleryPart, CeleryValue
from backwave_django.store.opening import DjangoExecutor, load_database_backend
from backwave_django.store.report.celery_values import UPSERT_CELERY_VALUE

#: How long a revocation, the end of a step, or an ended chord is remembered.
MARKER_RETENTION: Final = timedelta(days=30)
_NAMES_PER_QUERY: Final = 500

# Each task runs this statement, and the ORM would take longer to write it than a short
# task runs.
_SELECT_VALUES_SQL: Final = "SELECT name, value FROM backwave_celeryvalue WHERE name IN ({})"


def transaction() -> AbstractContextManager[None]:
    """Open a transaction on the jobs' database, or a savepoint in the caller's."""
    return DjangoExecutor(get_config().database).transaction()


def read_stored_values(names: Sequence[str]) -> dict[str, bytes]:
    """Return the stored results and markers of Celery's tasks by name, omitting missing ones."""
    values: dict[str, bytes] = {}
    with connections[get_config().database].cursor() as cursor:
        for start in range(0, len(names), _NAMES_PER_QUERY):
            chunk = names[start : start + _NAMES_PER_QUERY]
            cursor.execute(_SELECT_VALUES_SQL.format(", ".join(["%s"] * len(chunk))), chunk)
            values.update((name, bytes(value)) for name, value in cursor.fetchall())
    return values


def list_names_between(first: str, last: str) -> list[str]:
    """Return each stored name that sorts between ``first`` and ``last``, both included."""
    values = CeleryValue.objects.using(get_config().database)
    return list(values.filter(name__range=(first, last)).values_list("name", flat=True))


def write_value(
    name: str, value: bytes, *, is_final: bool, keep_for: timedelta | None, owner: str | None = None
) -> bool:
    """Store a Celery result or marker. If ``name`` has a final value, keep it and return false."""
    expires_at = None if keep_for is None else timezone.now() + keep_for
    row = {
        "name": name,
        "value": value,
        "is_final": is_final,
        "expires_at": expires_at,
        "owner": owner,
    }
    executor = DjangoExecutor(get_config().database)
    return bool(executor.execute(UPSERT_CELERY_VALUE, row | {"hex": _to_hex_on_mysql(value)}))


def _to_hex_on_mysql(value: bytes) -> str | None:
    """Return ``value`` as hex on MySQL, and ``None`` on other databases.

    On MySQL, Django and the driver may both add a binary prefix to a parameter that is bytes.
    """
    return value.hex() if load_database_backend(get_config().database).is_stepwise else None


def try_create_marker(name: str) -> bool:
    """Store an empty value as a marker under ``name``.

    Return false if it already exists.
    """
    return write_value(name, b"", is_final=True, keep_for=MARKER_RETENTION)


def delete_value(name: str) -> None:
    """Delete the value or marker that is stored under ``name``."""
    CeleryValue.objects.using(get_config().database).filter(name=name).delete()


class ChordPartResult(Struct, frozen=True, kw_only=True):
    """How one task of a Celery chord ended.

    Results without a ``position`` are sorted last.
    """

    task: str
    position: int | None
    value: bytes
    has_failed: bool
    owner: str | None = None


class ChordEnd(Struct, frozen=True, kw_only=True):
    """The results of all tasks of a Celery chord, in their order."""

    values: list[bytes]
    #: Whether the chord had failed before a requeue, and still has a failed task.
    has_failed_again: bool


def restart_ended_chord(name: str) -> None:
    """Forget the last run of a Celery chord that is sent again. Call this before sending it."""
    using = get_config().database
    ended = CeleryChord.objects.using(using).filter(name=name, expires_at__isnull=False)
    # A chord has ``expires_at`` once it has ended. Check before locking, which would create it.
    if not ended.exists():
        return
    with transaction():
        if _lock_chord(name).expires_at is not None:
            _query_chord_parts(name).delete()
            CeleryChord(name=name).save(using=using)  # This resets all its counters.


def set_chord_size(name: str, size: int) -> None:
    """Set how many tasks a Celery chord waits for. Some of them may have ended already."""
    with transaction():
        chord = _lock_chord(name)
        chord.size = size
        chord.save(using=get_config().database)


def increment_chord_size(name: str) -> None:
    """Make the Celery chord ``name`` wait for one more task."""
    with transaction():
        chord = _lock_chord(name)
        chord.added += 1
        chord.save(using=get_config().database)


def add_chord_part(name: str, part: ChordPartResult) -> ChordEnd | None:
    """Record the end of a chord's task, once. Return all tasks' results if it was the last.

    Call this in a transaction. A chord is *done* once all its tasks have succeeded. Until then it
    keeps its parts, so that a failed task can be requeued, and its success ends the chord again.
    """
    chord = _lock_chord(name)
    parts = _query_chord_parts(name)
    if chord.is_done:
        return None
    value: object = part.value
    if (hex_value := _to_hex_on_mysql(part.value)) is not None:
        value = Func(Value(hex_value), function="UNHEX", output_field=BinaryField())
    fields = {"value": value, "has_failed": part.has_failed, "owner": part.owner}
    had_failed = parts.filter(task=part.task).values_list("has_failed", flat=True).first()
    # The task either ends for the first time, succeeds after a failure, or has nothing new to
    # report.
    if had_failed is None:
        parts.create(chord_id=name, task=part.task, position=part.position, **fields)
        chord.ended += 1
    elif had_failed and not part.has_failed:
        parts.filter(task=part.task).update(**fields)
    else:
        return None
    end = None
    # Tasks may end before the size is known. ``added`` counts those that have joined since.
    if chord.size is not None and chord.ended >= chord.size + chord.added:
        chord.is_done = not parts.filter(has_failed=True).exists()
        ordered = parts.order_by(F("position").asc(nulls_last=True), "id")
        end = ChordEnd(
            values=[bytes(stored) for stored in ordered.values_list("value", flat=True)],
            # ``expires_at`` is set from the first completion on.
            has_failed_again=not chord.is_done and chord.expires_at is not None,
        )
        chord.expires_at = timezone.now() + MARKER_RETENTION
    if chord.is_done:
        parts.delete()
    chord.save(using=get_config().database)
    return end


def try_delete_failed_chord_part(name: str, task: str) -> bool:
    """Make a chord wait for a task again if that has failed, and return whether it had.

    Call this in a transaction.
    """
    failed = _query_chord_parts(name).filter(task=task, has_failed=True)
    if not failed.exists():  # Locking a chord would create it.
        return False
    chord = _lock_chord(name)
    count, _by_model = failed.delete()
    chord.ended -= count
    chord.save(using=get_config().database)
    return bool(count)


def _lock_chord(name: str) -> CeleryChord:
    """Lock and return the row of a chord, after creating it if necessary."""
    using = get_config().database
    chords = CeleryChord.objects.using(using).select_for_update()
    if chord := chords.filter(name=name).first():
        return chord
    # There is no row to lock yet, so on MySQL, lock its name while the row is created.
    load_database_backend(using).lock_unique_keys(DjangoExecutor(using), [f"chord {name}"])
    return chords.get_or_create(name=name)[0]


def _query_chord_parts(name: str) -> QuerySet[CeleryPart]:
    return CeleryPart.objects.using(get_config().database).filter(chord_id=name)


def purge_expired(*, now: datetime) -> None:
    """Delete the expired results, markers and chords of Celery's tasks, in small batches."""
    using = get_config().database
    for model in (CeleryValue, CeleryChord):
        expired = model.objects.using(using).filter(expires_at__lte=now)
        while names := list(expired.values_list("name", flat=True)[:PURGE_BATCH]):
            if model is CeleryChord:
                CeleryPart.objects.using(using).filter(chord_id__in=names).delete()
            expired.filter(name__in=names).delete()


def _query_jobs_by_name_prefix(prefix: str) -> QuerySet[Job]:
    return Job.objects.using(get_config().database).filter(wire_name__startswith=prefix)


def list_payloads(prefix: str, job_ids: Sequence[UUID]) -> list[tuple[UUID, str, str]]:
    """Return the ID, job name and payload of each Celery job among ``job_ids``."""
    rows: list[tuple[UUID, str, str]] = []
    for chunk in batched(job_ids, _NAMES_PER_QUERY, strict=False):
        jobs = _query_jobs_by_name_prefix(prefix).filter(id__in=chunk)
        rows += jobs.values_list("id", "wire_name", "payload")
    return rows


def list_unfinished_jobs(prefix: str, about: str) -> list[tuple[UUID, str]]:
    """Return the ID and state of each unfinished job of the Celery task with the ID ``about``."""
    return list(
        _query_jobs_by_name_prefix(prefix)
        .filter(about=about, terminal_at=None)
        .values_list("id", "state")
    )


def _query_scheduled_jobs(prefix: str, queue: str) -> list[QuerySet[Job]]:
    jobs = _query_jobs_by_name_prefix(prefix).filter(queue=queue, state="scheduled")
    # Jobs with and without a limit key are in different indexes, so each kind gets its own query.
    return [jobs.filter(limit_key__isnull=is_null) for is_null in (True, False)]


def list_scheduled_job_ids(prefix: str, queue: str) -> list[UUID]:
    """Return the IDs of a queue's scheduled jobs whose job names begin with ``prefix``."""
    return [
        job_id
        for jobs in _query_scheduled_jobs(prefix, queue)
        for job_id in jobs.values_list("id", flat=True)
    ]


def count_due_jobs(prefix: str, queue: str, *, now: datetime) -> int:
    """Count a queue's due jobs whose job names begin with ``prefix``."""
    return sum(
        jobs.filter(due_at__lte=now).count() for jobs in _query_scheduled_jobs(prefix, queue)
    )


def list_running_jobs(prefix: str) -> Iterable[tuple[UUID, str, str, UUID, datetime]]:
    """Return the ID, job name, payload, pump and start of each running Celery job."""
    columns = ("id", "wire_name", "payload", "lease__pump_id", "lease__acquired_at")
    return _query_jobs_by_name_prefix(prefix).filter(state="leased").values_list(*columns)
