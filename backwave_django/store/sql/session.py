"""The session that every store method works with: one connection, and its cached state.

``BackendOperations`` is the interface of ``session.database``. ``store.claim`` explains the terms
of its methods for claims.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass, field
from datetime import datetime, timedelta
from typing import Any, Final, NamedTuple, cast
from uuid import UUID

from backwave_django.core.claim.calls import OpenCall
from backwave_django.core.claim.tables import Survey
from backwave_django.core.claim.tuning import DEFAULT_TUNING, ClaimTuning
from backwave_django.core.contract import ClaimRequest
from backwave_django.core.lifecycle.job import EnqueueResult, LeasedJob, NewJob
from backwave_django.core.lifecycle.outcomes import Outcome
from backwave_django.core.limits.buckets import RateBucket
from backwave_django.core.limits.subqueues import Subqueue
from backwave_django.core.store_settings import StoreSettings
from backwave_django.jobs.ids import new_id
from backwave_django.store.sql.deadlocks import retry_after_deadlock
from backwave_django.store.sql.executor import Executor
from backwave_django.store.sql.rows import AppliedOutcome, LeaseConditions
from backwave_django.store.sql.statements import Dialect, Statement

#: How often a transaction is tried if the rows that it competes for keep changing. When many
#: transactions compete for a few unique keys, an ordinary enqueue can lose three times in a row.
DEFAULT_MAX_TRIES: Final = 10


class ClockRow(NamedTuple):
    """The database's time."""

    clock: datetime


_SELECT_CLOCK: Final = Statement("SELECT {clock} AS clock", ClockRow)
_TRY_LOCK_LIMIT_KEYS: Final = Statement("SELECT k.key FROM {locked:keys}")


class BackendOperations(Dialect, ABC):
    """The operations that each database may implement differently, in ``store.backends``.

    A database overrides the defaults only if it needs its own locks, or has a shortcut.
    """

    @abstractmethod
    def insert(
        self, session: Session, rows: Sequence[Mapping[str, Any]], *, keyed: bool
    ) -> dict[UUID, datetime]:
        """Insert the jobs whose unique keys are free.

        Return their creation times by ID. With ``keyed``, the caller has opened a transaction.
        """

    def try_enqueue_in_one_query(self, session: Session, job: NewJob, /) -> EnqueueResult | None:
        """Enqueue a job with a unique key in one query, or return ``None`` if impossible."""

    def take_gather_cycle_lock(self, executor: Executor) -> None:
        """Take the lock that keeps two ``ctx.gather()`` calls from forming a cycle together."""
        self.lock_unique_keys(executor, ["ctx.gather"])

    def take_supersede_lock(self, executor: Executor, keys: Collection[str]) -> None:
        """Make other enqueues that supersede these keys wait until the commit."""
        # The lock has a name of its own. The enqueue may go on to lock the key itself, and would
        # otherwise queue behind the rivals that are waiting for it.
        self.lock_unique_keys(executor, [f"supersede {key}" for key in keys])

    def lock_unique_keys(self, executor: Executor, keys: Collection[str]) -> None:
        """Lock unique keys until the commit.

        By default, the unique index is enough.
        """

    def lock_unique_key_holders(
        self,
        executor: Executor,  # noqa: ARG002 - MySQL needs it
        keys: Collection[str],  # noqa: ARG002 - MySQL needs it
        *,
        started: bool,  # noqa: ARG002 - MySQL needs it
    ) -> set[str]:
        """Lock the job that holds each unique key, or else the key itself. Return the locked keys.

        A holder that has already run is locked only if ``started`` is true. Only MySQL needs this.
        On the other databases, an enqueue rolls back and tries again if a holder changes.
        """
        return set()

    def try_lock_limit_keys(self, executor: Executor, keys: Sequence[str]) -> set[str]:
        """Try to lock limit keys until the transaction ends.

        Return the keys that were locked.
        """
        return {key for (key,) in executor.fetch(_TRY_LOCK_LIMIT_KEYS, {"keys": keys})}

    @abstractmethod
    def lease(
        self,
        session: Session,
        request: ClaimRequest,
        counts: Mapping[Subqueue, int],
        *,
        limit: int,
        now: datetime,
    ) -> Mapping[Subqueue, Sequence[LeasedJob]]:
        """Lease the first claimable jobs of each subqueue, up to its count and ``limit`` in all."""

    def lease_unlimited(
        self,
        session: Session,
        request: ClaimRequest,
        subqueues: Sequence[Subqueue],
        *,
        limit: int,
        now: datetime,
    ) -> list[LeasedJob]:
        """Lease up to ``limit`` jobs from plain subqueues whose queues have no limit, in order.

        A claim calls this after its survey, for the jobs that need no lock on a limit key.
        """
        leased = self.lease(session, request, dict.fromkeys(subqueues, limit), limit=limit, now=now)
        return [job for subqueue in subqueues for job in leased.get(subqueue, ())]

    @abstractmethod
    def lease_followers(
        self, session: Session, request: ClaimRequest, calls: Sequence[OpenCall], *, now: datetime
    ) -> None:
        """Lease more jobs for the batch ``calls`` that still have room, and add them to those."""

    def claim_by_fast_path(
        self, session: Session, request: ClaimRequest, *, now: datetime
    ) -> list[LeasedJob] | None:
        """Lease plain jobs from the queues and priorities that had some a moment ago.

        A claim tries this first, to save the survey. Return ``None`` if a survey is needed.
        """

    @abstractmethod
    def apply_outcomes(
        self,
        session: Session,
        outcomes: Sequence[Outcome],
        *,
        fence: LeaseConditions,
        now: datetime,
    ) -> tuple[list[AppliedOutcome], datetime]:
        """Record outcomes whose leases meet ``fence``.

        Return the results and the server's time.
        """

    @abstractmethod
    def lock_lease(self, session: Session, lease_id: UUID, *, max_wait: timedelta | None) -> None:
        """Lock a lease and its job to record an outcome, waiting up to ``max_wait``."""

    @abstractmethod
    def save_checkpoint_row(
        self, session: Session, values: Mapping[str, Any], *, max_wait: timedelta | None
    ) -> UUID | None:
        """Save a checkpoint if its lease exists.

        Return the job's ID, or ``None`` if refused.
        """

    def report_and_claim(
        self, session: Session, outcomes: Sequence[Outcome], request: ClaimRequest, *, now: datetime
    ) -> tuple[list[AppliedOutcome], list[LeasedJob]] | None:
        """Record outcomes and lease jobs in one transaction, or return ``None`` if impossible."""

    def try_replace_bucket(
        self,
        session: Session,
        key: str,
        *,
        old: RateBucket | None,
        new: RateBucket,
        until: datetime | None,
    ) -> datetime | None:
        """Lock a key and replace its bucket in one statement, as a shortcut for a transaction.

        ``old`` is the bucket from which the caller has computed ``new``, or ``None`` if there was
        none. If ``new`` counts permits, ``until`` is the time by which they must reach their jobs.

        Return the database's time. Return ``None`` and change nothing if the database lacks this
        shortcut, the key is locked, its bucket is no longer ``old``, or ``until`` has passed.
        """


@dataclass(slots=True)
class Session:
    """One database connection, with the settings and caches that the store's functions need.

    With ``hints``, the store sends wake-up notifications. Tests replace the database's clock with
    ``fixed_clock``, and the IDs that the store makes with ``new_id``.
    """

    executor: Executor
    settings: StoreSettings
    _: KW_ONLY
    tuning: ClaimTuning = DEFAULT_TUNING
    hints: bool = True
    fixed_clock: Callable[[], datetime] | None = None
    new_id: Callable[[], UUID] = new_id
    #: The database's time, as of the last result that included it.
    last_clock: datetime | None = None
    _state_by_class: dict[type, Any] = field(default_factory=dict)

    @property
    def database(self) -> BackendOperations:
        """The backend with the operations for this kind of database."""
        return cast("BackendOperations", self.executor.database)

    def get_state[T](self, kind: type[T]) -> T:
        """Return this session's instance of ``kind``, which keeps state between calls."""
        state: T | None = self._state_by_class.get(kind)
        if state is None:
            state = self._state_by_class[kind] = kind()
        return state

    def try_short_survey(self, request: ClaimRequest, *, now: datetime) -> Survey | None:
        """Return a survey if the test harness has a cheaper way to get it, or else ``None``."""

    def forget_state(self) -> None:
        """Forget all that earlier calls have learnt, as if this were a new connection."""
        self._state_by_class.clear()

    @retry_after_deadlock
    def call_with_deadlock_retries[T](self, run_transaction: Callable[[], T]) -> T:
        """Return the result of a function that is one transaction, and retry after a deadlock."""
        return run_transaction()

    @retry_after_deadlock
    def run_transaction_with_retries[T](
        self,
        act: Callable[[bool], T],
        *,
        retry_on: type[Exception],
        tries: int = DEFAULT_MAX_TRIES,
    ) -> T:
        """Call ``act`` in a transaction and return its result. Retry up to ``tries`` times in all.

        If ``act`` raises ``retry_on``, the transaction is rolled back and ``act`` runs again. Its
        argument is true on the last try, whose exception reaches the caller.
        """
        for tries_left in reversed(range(tries)):
            try:
                with self.executor.transaction():
                    return act(tries_left == 0)
            except retry_on:
                if not tries_left:
                    raise
        raise AssertionError("the last try returns or raises")

    def fetch_in_savepoint[R: tuple[Any, ...]](
        self, statement: Statement[R], parameters: Mapping[str, object]
    ) -> list[R]:
        """Run a statement so that its failure does not break the caller's transaction."""
        if not self.executor.is_shared_with_caller:
            return self.executor.fetch(statement, parameters)
        with self.executor.transaction():
            return self.executor.fetch(statement, parameters)

    def update_jobs_in_groups(
        self, statement: Statement[Any], rows: Sequence[Mapping[str, object]]
    ) -> None:
        """Run an UPDATE once for each group of ``rows`` that differ only in their ``job`` ID.

        The statement gets a list of IDs as ``job``. On SQLite and MySQL, preparing it takes longer
        than updating a row.
        """
        names = [name for name in statement.render(self.database).names if name != "job"]
        jobs_by_values: dict[tuple[object, ...], list[object]] = {}
        for row in rows:
            jobs_by_values.setdefault(tuple([row[name] for name in names]), []).append(row["job"])
        groups = [
            dict(zip(names, values, strict=True), job=jobs)
            for values, jobs in jobs_by_values.items()
        ]
        self.executor.execute_many(statement, groups)

    def drop(self) -> None:
        """Forget a connection that may be broken; the next call opens a new one."""
        self.executor.drop()

    def limit_lock_wait(self, seconds: float | None) -> None:
        """Limit waits for locks that jobs may hold to ``seconds``; ``None`` ends the limit."""
        self.executor.limit_lock_wait(seconds)

    def clock(self) -> datetime:
        """Return the database's clock."""
        if self.fixed_clock is not None:
            return self.fixed_clock()
        return self.record_database_time(self.executor.fetch(_SELECT_CLOCK, {})[0].clock)

    def record_database_time(self, value: datetime) -> datetime:
        """Remember and return a time that the database sent.

        A ``fixed_clock`` replaces it.
        """
        if self.fixed_clock is not None:
            return self.fixed_clock()
        self.last_clock = value
        return value

    def now_parameter_if_needed(self) -> datetime | None:
        """Return the database's time, or ``None`` if statements can read it themselves."""
        has_sql_clock = self.fixed_clock is None and self.database.has_sql_clock
        return None if has_sql_clock else self.clock()
