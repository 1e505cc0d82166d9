"""The reference store and a database store, which get the same operations and must agree.

Each store generates its own lease IDs, so a lease is a pair here. Everything else is compared
unchanged, except a result's clock, which is only advisory.
"""

import json
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from copy import deepcopy, replace
from dataclasses import dataclass, fields
from datetime import timedelta
from itertools import count
from typing import Any
from uuid import UUID

from backwave_django.core.actions import ScheduleActionResult
from backwave_django.core.claim.tuning import ClaimTuning
from backwave_django.core.contract import ClaimRequest, Store
from backwave_django.core.errors import UsageError
from backwave_django.core.lifecycle.checkpoints import Checkpoint, FailureCounts
from backwave_django.core.lifecycle.job import LeasedJob, NewJob
from backwave_django.core.lifecycle.leases import HeartbeatRequest, Progress
from backwave_django.core.lifecycle.outcomes import Outcome, ReportedOutcome, ReportStatus
from backwave_django.core.schedules.schedule import ScheduleDecision
from backwave_django.core.store_settings import StoreSettings
from backwave_django.store.maintenance.due import query_pending_sweeps
from backwave_django.store.sql.executor import Executor
from backwave_django.store.store import DatabaseStore
from tests.conformance.database_snapshots import observe_database
from tests.support.builders import T0, load_checkpoint, uid
from tests.support.memory_store import MemoryStore, Snapshot
from tests.support.memory_store.rows import ActionRow

MakeOutcome = Callable[[LeasedJob], Outcome]


class RolledBack(Exception):
    """The outcome of an atomic job was not recorded."""


@dataclass(frozen=True, slots=True)
class LeasePair:
    """One lease, in the reference store and in the database store."""

    reference: LeasedJob
    database: LeasedJob


class StorePair:
    """The reference store and a database store, which share one clock."""

    def __init__(self, executor: Executor, settings: StoreSettings) -> None:
        leases = count(10**30)
        self.now = T0
        self._preset_ids: deque[UUID] = deque()
        self.reference = MemoryStore(
            clock=lambda: self.now,
            ids=lambda: self._preset_ids.popleft() if self._preset_ids else uid(next(leases)),
            settings=settings,
        )
        self.database = DatabaseStore(
            executor,
            settings,
            # The reference store has no fast path, whose batches may overlook jobs for a moment.
            tuning=ClaimTuning(survey_every=timedelta(0)),
            fixed_clock=lambda: self.now,
        )
        self.pairs: list[LeasePair] = []

    def compare(self) -> None:
        """Compare the whole visible state."""
        assert snapshot_differences(observe_database(), self.reference.snapshot()) == {}

    def pass_time(self, span: timedelta) -> None:
        """Advance the shared clock."""
        self.now += span

    def run_on_both(
        self,
        operation: Callable[[Store], Any],
        normalize: Callable[[Any], object] = lambda result: result,
    ) -> Any:
        """Run an operation on both stores, and return the reference's result.

        The results, or the types of the errors, must be equal after ``normalize`` is applied to
        them.
        """
        reference, database = (
            result_or_error_type(operation, self.reference),
            result_or_error_type(operation, self.database),
        )
        assert normalize(database) == normalize(reference)
        return reference

    def sweep(self, operation: Callable[[Store], Any], normalize: Callable[[Any], object]) -> None:
        """Run a sweep on both, in a new round.

        The sweeps of a round share one check for work, which would miss the operations since then.
        """
        query_pending_sweeps(self.database, now=self.now)
        self.run_on_both(operation, normalize)

    def enqueue(self, jobs: Sequence[NewJob]) -> None:
        """Enqueue in both."""
        self.run_on_both(lambda store: store.enqueue(jobs))

    def claim(self, request: ClaimRequest) -> None:
        """Claim from both, and remember the leases as pairs."""
        reference = self.reference.claim(request, now=self.now)
        database = self.database.claim(request, now=self.now)
        self._compare_and_pair_claims(reference, database)

    def _compare_and_pair_claims(self, reference: Any, database: Any) -> None:
        assert [without_lease_id(job) for job in database.jobs] == [
            without_lease_id(job) for job in reference.jobs
        ]
        assert (database.exhausted, database.next_due) == (reference.exhausted, reference.next_due)
        assert database.next_opening == reference.next_opening
        assert database.awaits_operator == reference.awaits_operator
        self.pairs += map(LeasePair, reference.jobs, database.jobs, strict=False)

    def report(self, ends: Sequence[tuple[LeasePair, MakeOutcome]]) -> None:
        """Report to both."""
        reference = self.reference.report(
            [make(pair.reference) for pair, make in ends], now=self.now
        )
        database = self.database.report([make(pair.database) for pair, make in ends], now=self.now)
        assert list(map(verdict, database.rows)) == list(map(verdict, reference.rows))

    def commit(self, pair: LeasePair, make: MakeOutcome, writes: Sequence[NewJob]) -> None:
        """End an atomic job that enqueued ``writes``. They commit only with its success."""
        written, row = self._commit_in_database(pair, make, writes)
        if row.verdict is ReportStatus.APPLIED:
            assert (
                result_or_error_type(lambda store: store.enqueue(writes), self.reference) == written
            )
        reference = self.reference.report_in_transaction(
            make(pair.reference), max_wait=None, now=self.now
        )
        assert verdict(row) == verdict(reference)
        job_id, run = pair.reference.job_id, pair.reference.run
        self.run_on_both(lambda store: store.has_run_succeeded(job_id=job_id, run=run))

    def _commit_in_database(
        self, pair: LeasePair, make: MakeOutcome, writes: Sequence[NewJob]
    ) -> tuple[Any, ReportedOutcome]:
        results: list[Any] = []
        database_store = self.database
        observers = deepcopy(database_store.settings.observers)
        with suppress(RolledBack), self.database.executor.transaction():
            results.append(result_or_error_type(lambda store: store.enqueue(writes), self.database))
            row = self.database.report_in_transaction(
                make(pair.database), max_wait=None, now=self.now
            )
            results.append(row)
            if row.verdict is not ReportStatus.APPLIED:
                raise RolledBack
        written, row = results
        if row.verdict is not ReportStatus.APPLIED:
            # Restore the observers, so that those which count ends forget the rolled-back ones.
            database_store.settings = replace(database_store.settings, observers=observers)
        return written, row

    def save(
        self, pair: LeasePair, checkpoint: Checkpoint, *, failure_counts: FailureCounts | None
    ) -> None:
        """Save a checkpoint in both stores."""
        options: dict[str, Any] = {
            "failure_counts": failure_counts,
            "max_wait": None,
            "now": self.now,
        }
        reference = self.reference.save_checkpoint(
            checkpoint, lease_id=pair.reference.lease_id, **options
        )
        with self.database.executor.transaction():
            database = self.database.save_checkpoint(
                checkpoint, lease_id=pair.database.lease_id, **options
            )
        assert database == reference
        job_id, name = pair.reference.job_id, checkpoint.name
        self.run_on_both(lambda store: load_checkpoint(store, job_id, name))

    def report_and_claim(
        self, ends: Sequence[tuple[LeasePair, MakeOutcome]], request: ClaimRequest
    ) -> None:
        """Report to both and claim from both."""
        reference = self.reference.report_and_claim(
            [make(pair.reference) for pair, make in ends], request, now=self.now
        )
        database = self.database.report_and_claim(
            [make(pair.database) for pair, make in ends], request, now=self.now
        )
        assert list(map(verdict, database[0].rows)) == list(map(verdict, reference[0].rows))
        self._compare_and_pair_claims(reference[1], database[1])

    def heartbeat(
        self,
        beat: HeartbeatRequest,
        listed: Sequence[LeasePair],
        with_progress: Sequence[LeasePair],
    ) -> None:
        """Renew the ``listed`` leases in both stores, and send progress for ``with_progress``."""

        def build_request(ids: Callable[[LeasePair], UUID]) -> HeartbeatRequest:
            progress = [
                Progress(lease_id=ids(pair), done=pair.reference.run, total=9)
                for pair in with_progress
            ]
            return replace(beat, leases=tuple(map(ids, listed)), progress=tuple(progress))

        reference = self.reference.heartbeat(
            build_request(lambda pair: pair.reference.lease_id), now=self.now
        )
        database = self.database.heartbeat(
            build_request(lambda pair: pair.database.lease_id), now=self.now
        )
        for result in (reference, database):
            assert len(result.renewals) == len(listed)
        assert [row[1:] for row in database.renewals] == [row[1:] for row in reference.renewals]
        reference_ids = {pair.database.lease_id: pair.reference.lease_id for pair in self.pairs}
        assert {reference_ids[lease_id] for lease_id in database.unlisted} == set(
            reference.unlisted
        )
        flags = [(result.drain_requested, result.registered) for result in (reference, database)]
        assert flags[0] == flags[1]

    def release_unknown_leases(self, pump_id: UUID, held: Sequence[LeasePair]) -> None:
        """Release the pump's leases other than ``held``, in both stores."""
        reference = [pair.reference.lease_id for pair in held]
        database = [pair.database.lease_id for pair in held]
        expected = self.reference.release_unknown_leases(
            pump_id=pump_id, held=reference, now=self.now
        )
        result = self.database.release_unknown_leases(pump_id=pump_id, held=database, now=self.now)
        assert (result.count, result.full) == (expected.count, expected.full)

    def enqueue_runs(self, decisions: Sequence[ScheduleDecision]) -> list[UUID]:
        """Enqueue runs in both stores. Return their job IDs, which the database store generates."""
        database = self.database.enqueue_runs(decisions, now=self.now)
        job_ids = [row.job_id for row in database.rows if row.job_id is not None]
        with self._using_preset_ids(job_ids):
            reference = self.reference.enqueue_runs(decisions, now=self.now)
        assert database.rows == reference.rows
        return job_ids

    def run_schedule_action(self, action: Callable[[Store], ScheduleActionResult]) -> list[UUID]:
        """Run a schedule action on both stores. Return the ID of the enqueued job, if any."""
        database = action(self.database)
        job_ids = [] if database.job_id is None else [database.job_id]
        with self._using_preset_ids(job_ids):
            reference = action(self.reference)
        assert database == reference
        return job_ids

    @contextmanager
    def _using_preset_ids(self, ids: Sequence[UUID]) -> Iterator[None]:
        """Make the reference store generate these IDs, and assert that it uses them all."""
        self._preset_ids.extend(ids)
        yield
        assert not self._preset_ids


def result_or_error_type(operation: Callable[[Store], Any], store: Store) -> Any:
    """Return an operation's result, or the type of the ``UsageError`` that it raises."""
    try:
        return operation(store)
    except UsageError as error:
        return type(error)


def without_lease_id(job: LeasedJob) -> tuple[object, ...]:
    """Return a leased job without its lease ID, and with its tags parsed."""
    return (job._replace(lease_id=uid(0), tags=""), json.loads(job.tags))


def verdict(row: ReportedOutcome) -> tuple[object, ...]:
    """Return a reported outcome without its lease ID."""
    return (row.verdict, row.state)


def sweep_summary(result: Any) -> tuple[object, ...]:
    """Return a sweep's result without its clock."""
    return (result.count, result.full)


def action_summaries(results: Any) -> list[tuple[object, ...]]:
    """Return the results of an operator action without their messages."""
    return [(result.job_id, result.result, result.state) for result in results]


def snapshot_differences(database: Snapshot, reference: Snapshot) -> dict[str, object]:
    """Return the differences by table and row, each as the database's and the reference's value."""
    mismatches: dict[str, object] = {}
    for table in fields(Snapshot):
        left, right = (getattr(snapshot, table.name) for snapshot in (database, reference))
        if table.name == "actions":
            # Rows of one action have no order among themselves.
            left, right = sorted(left, key=action_sort_key), sorted(right, key=action_sort_key)
        if isinstance(left, Mapping):
            rows = {key: (left.get(key), right.get(key)) for key in {*left, *right}}
            mismatches |= {
                f"{table.name} {key}": row for key, row in rows.items() if row[0] != row[1]
            }
        elif left != right:
            mismatches[table.name] = (left, right)
    return mismatches


def action_sort_key(action: ActionRow) -> str:
    """Return a sort key for an action that does not depend on how a database orders JSON keys."""
    return json.dumps(action, sort_keys=True, default=str)
