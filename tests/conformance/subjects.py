"""The stores under test, each with test hooks that the contract has no operation for."""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from itertools import count
from unittest.mock import patch
from uuid import UUID

from django.db import connection
from django.db.backends.utils import CursorWrapper
from django.db.models import Model
from msgspec.structs import replace

from backwave_django import models
from backwave_django.core.contract import Store
from backwave_django.core.housekeeping import Housekeeping
from backwave_django.core.store_settings import StoreSettings
from backwave_django.store.claim.fast_path import FastPathCache
from backwave_django.store.claim.floors import SurveyPace
from backwave_django.store.opening import DjangoExecutor, open_pump_store
from backwave_django.store.store import DatabaseStore
from tests.conformance.database_snapshots import observe_database
from tests.support.builders import MINUTE, OTHER_PUMP, T0, claim_request, uid
from tests.support.memory_store import MemoryStore, Snapshot
from tests.support.store.floors import WITH_FLOORS


@dataclass(frozen=True, slots=True, kw_only=True)
class Subject:
    """A store, a way to take a snapshot of it, and hooks for fault injection."""

    store: Store
    observe: Callable[[], Snapshot]
    #: A transaction around the block; the reference has none that could be rolled back.
    transaction: Callable[[], AbstractContextManager[None]]
    #: Another transaction locks the row of this job (or of its lease) inside the block.
    hold_job: Callable[[UUID], AbstractContextManager[None]]
    hold_lease: Callable[[UUID], AbstractContextManager[None]]
    hold_schedule: Callable[[str], AbstractContextManager[None]]
    #: Deletes the row, and leaves related rows in place.
    lose_lease: Callable[[UUID], None]
    lose_job: Callable[[UUID], None]


def memory_subject(settings: StoreSettings) -> Subject:
    """Return the reference store, with a clock that advances by 1 ms at each read."""
    clock_reads, leases = count(1), count(10**30)
    start = datetime(2001, 1, 1, tzinfo=UTC)
    store = MemoryStore(
        clock=lambda: start + next(clock_reads) * timedelta(milliseconds=1),
        ids=lambda: uid(next(leases)),
        settings=settings,
    )

    @contextmanager
    def hold(row_id: UUID) -> Iterator[None]:
        store.hold(row_id)
        yield
        store.release(row_id)

    @contextmanager
    def hold_schedule(name: str) -> Iterator[None]:
        store.tables.held_schedules.add(name)
        yield
        store.tables.held_schedules.discard(name)

    def lose_lease(job_id: UUID) -> None:
        store.tables.drop_lease(store.tables.lease_of[job_id])

    def lose_job(job_id: UUID) -> None:
        job = store.tables.jobs.pop(job_id)
        assert job.state is not None
        del store.tables.by_state[job.state][job_id]

    return Subject(
        store=store,
        observe=store.snapshot,
        transaction=nullcontext,
        hold_job=hold,
        hold_lease=lambda job_id: hold(store.tables.lease_of[job_id].id),
        hold_schedule=hold_schedule,
        lose_lease=lose_lease,
        lose_job=lose_job,
    )


def django_subject(settings: StoreSettings) -> Subject:
    """Return a store on this thread's Django connection."""
    return database_subject(DatabaseStore(DjangoExecutor("default"), settings))


@contextmanager
def server_side_binding() -> Iterator[None]:
    """Let Django's connection to PostgreSQL send its parameters apart from the statements."""
    options = {"server_side_binding": True, "prepare_threshold": 5}
    connection.close()
    try:
        with patch.dict(connection.settings_dict["OPTIONS"], options):
            yield
    finally:
        connection.close()


def pump_subject(settings: StoreSettings) -> Subject:
    """Return a store on its own connection. The caller closes it."""
    store = open_pump_store(
        "default", settings, application_name="conformance", lease_duration=MINUTE
    )
    return database_subject(store)


def floors_subject(settings: StoreSettings) -> Subject:
    """Return a pump's store whose claims all begin at floors.

    A claim for no jobs sets them just before, so there is no slow commit that it may overlook.
    """
    subject = pump_subject(settings)
    store, claim_as_usual, forever = subject.store, subject.store.claim, timedelta(days=999)
    store.tuning = replace(WITH_FLOORS, survey_every=forever)

    def claim(request, *, now):
        request = replace(request, may_overlook_for=forever)
        store.get_state(SurveyPace).hurry()
        claim_as_usual(replace(request, limit=0, housekeeping=Housekeeping.NONE), now=now)
        store.get_state(FastPathCache).queues = frozenset()
        result = claim_as_usual(request, now=now)
        # The time of the next complete survey is no news about jobs.
        times = ("next_due", "next_opening")
        return replace(
            result, **{name: None for name in times if getattr(result, name) == now + forever}
        )

    store.claim = claim
    return subject


def database_subject(store: DatabaseStore) -> Subject:
    """Wrap a store of the test database, which is observed through Django's connection."""
    return Subject(
        store=store,
        observe=observe_database,
        transaction=store.executor.transaction,
        hold_job=lambda job_id: locked_row(models.Job, id=job_id),
        hold_lease=lambda job_id: locked_row(models.Lease, job_id=job_id),
        hold_schedule=lambda name: locked_row(models.Schedule, name=name),
        lose_lease=lambda job_id: _delete_without_cascade(models.Lease, job_id=job_id),
        lose_job=lambda job_id: _delete_without_cascade(models.Job, id=job_id),
    )


@contextmanager
def other_transaction() -> Iterator[CursorWrapper]:
    """Yield a cursor of a second connection. Its transaction is rolled back after the block."""
    other = connection.copy("default")
    try:
        other.set_autocommit(False)
        with other.cursor() as cursor:
            yield cursor
        other.rollback()
    finally:
        other.close()


@contextmanager
def locked_row(model: type[Model], **lookup: UUID | str) -> Iterator[None]:
    """Lock a row in a transaction of a second connection."""
    column, value = next(iter(lookup.items()))
    stored = value.hex if isinstance(value, UUID) else value
    table = connection.ops.quote_name(model._meta.db_table)
    with other_transaction() as cursor:
        cursor.execute(f"SELECT 1 FROM {table} WHERE {table}.{column} = %s FOR UPDATE", [stored])  # noqa: S608 - names of ours
        yield


@contextmanager
def uncommitted_claim(*queues: str, limit: int = 1) -> Iterator[None]:
    """Keep another pump's claim uncommitted during the block, then roll it back."""
    store = open_pump_store(
        "default", StoreSettings(), application_name="other", lease_duration=MINUTE
    )
    try:
        with suppress(_RollBack), store.executor.transaction():
            claimed = store.claim(claim_request(*queues, pump_id=OTHER_PUMP, limit=limit), now=T0)
            assert len(claimed.jobs) == limit
            yield
            raise _RollBack
    finally:
        store.close()


class _RollBack(Exception):
    """Raised to roll back."""


def _delete_without_cascade(model: type[Model], **lookup: UUID) -> None:
    model._default_manager.filter(**lookup)._raw_delete("default")
