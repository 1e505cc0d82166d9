"""Commits what a running job asks of a rate, for ``ctx.spend`` and ``ctx.throttle``.

A database outage is retried here. An error would fail the attempt, and its retry would repeat the
API call that the job has already paid for. If only the response to a commit was lost, the tokens
count twice, which errs on the side of the budget.

The request must count even if the job rolls back. So it normally goes to the *writer*, the thread
in ``expense_writer``, which has a connection of its own. Outside a transaction, the job's own
connection is used instead: on SQLite, for a retry, and if the writer is slow to connect.
"""

import os
import threading
import time
from typing import Final

from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.utils.asyncio import async_unsafe

from backwave_django.conf import get_config
from backwave_django.core.errors import (
    InsideTransaction,
    InvalidOption,
    StoreError,
    StoreUnavailable,
)
from backwave_django.core.limits.permits import CallWindow, DeliveryEstimate
from backwave_django.core.limits.spending import Expense
from backwave_django.core.limits.throttling import Clearance, RateRequest, prepare_retry
from backwave_django.jobs.declare.registry import declared_limits
from backwave_django.pumps.attempts.checkpoints import (
    is_in_transaction,
    is_worth_retrying,
    pause_before_retry,
)
from backwave_django.pumps.attempts.expense_writer import (
    KeyStaysLocked,
    WithdrawnError,
    get_writer,
    lock_pauses,
)
from backwave_django.pumps.attempts.permits import has_one_writer
from backwave_django.pumps.retries import describe_valid_limits, map_limits_to_keys
from backwave_django.store.opening import default_store
lazy from backwave_django.core.lifecycle.job import LeasedJob
lazy from backwave_django.jobs.runtime.cancellation import AttemptSignals
lazy from backwave_django.pumps.attempts.assignment import Assignment

#: How long a job retries while it has a transaction open. This is short, because that transaction
#: holds a session, which the writer and the pump may be waiting for.
_RETRY_IN_TRANSACTION_SECONDS: Final = 2.0


class TokenSpender:
    """Counts the tokens and the calls of jobs. Any number of threads may use it."""

    def __init__(self) -> None:
        #: How long a permit takes to arrive from the database. All jobs share this estimate, or
        #: each would first have to miss a permit to learn that the database is far away.
        self.delivery: Final = DeliveryEstimate()

    @async_unsafe
    def spend(self, job: LeasedJob, signals: AttemptSignals, limit: object, amount: int) -> None:
        """Take ``amount`` from the job's key under ``limit``; see ``JobContext.spend``."""
        _name, key = find_limit_key(job, limit)
        refuse_transaction_on_sqlite("spend")
        if key is not None:
            declared = declared_limits().limits
            self.commit(
                Expense(key=key, amount=amount, queue=job.queue, declared=declared), signals
            )

    def commit(self, request: RateRequest, signals: AttemptSignals, /) -> Clearance | None:
        """Commit a request, even if the job rolls back, and return the store's answer."""
        wrapper = connections[get_config().database]
        session = wrapper.connection
        answer = _commit_with_retries(request, signals, wrapper)
        if session is not None and wrapper.connection is not session:
            raise StoreUnavailable(
                "the rate has counted the call or its tokens, but the job has lost its database "
                "session, with any settings and locks"
            )
        return answer

    def get_start_window(self, assignment: Assignment) -> CallWindow | None:
        """Return the window of the permit with which an attempt has started, if it needed one."""
        return None if assignment.permit is None else assignment.permit.window


def find_limit_key(job: LeasedJob, limit: object) -> tuple[str, str | None]:
    """Return the name of one of the job's limits, and the job's key under it.

    The key is ``None`` if the limit's ``by`` exempts this job. Raises ``InvalidOption``.
    """
    name = getattr(limit, "key", limit)
    keys = map_limits_to_keys(job)
    if not isinstance(name, str) or name not in keys:
        hint = f"{describe_valid_limits(job)}: add the limit to the job type's limit="
        raise InvalidOption("limit", name, hint)
    return name, keys[name]


def refuse_transaction_on_sqlite(method: str) -> None:
    """Raise ``InsideTransaction`` if the job's transaction would block the commit of ``method``."""
    if has_one_writer() and is_in_transaction(connections[get_config().database]):
        raise InsideTransaction(
            f"ctx.{method}() commits on its own, but SQLite allows only one writer: use it outside "
            "transaction.atomic() and checkpoints, and not in a job with atomic=True"
        )


def _commit_with_retries(
    request: RateRequest, signals: AttemptSignals, wrapper: BaseDatabaseWrapper
) -> Clearance | None:
    has_transaction = is_in_transaction(wrapper)
    began = time.perf_counter()
    tries = 1
    while True:
        try:
            if has_transaction:
                return get_writer(os.getpid()).commit(request, may_withdraw=False)
            # On SQLite, another connection's commit would make the job's snapshot stale.
            return _commit_on_any_connection(
                request, wrapper, prefers_writer=tries == 1 and not has_one_writer()
            )
        except KeyStaysLocked:
            raise
        except StoreError as error:
            if has_transaction and time.perf_counter() - began > _RETRY_IN_TRANSACTION_SECONDS:
                raise
            if not (
                is_worth_retrying(error, tries=tries) and pause_before_retry(signals, tries=tries)
            ):
                raise
        tries += 1
        request = prepare_retry(request)


def _commit_on_any_connection(
    request: RateRequest, wrapper: BaseDatabaseWrapper, *, prefers_writer: bool
) -> Clearance | None:
    """Commit a request through the writer, or else on the job's own connection.

    The writer may get no connection, because jobs may hold all that the server allows. If the job's
    connection is broken, this waits for the writer after all. It does not reconnect the job,
    because a new connection would silently lack the job's settings and locks.
    """
    writer = get_writer(os.getpid())
    if prefers_writer:
        try:
            return writer.commit(request, may_withdraw=True)
        except WithdrawnError:
            # The writer may have sent it once, before it lost its session.
            request = prepare_retry(request)
    if wrapper.connection is None or wrapper.is_usable():
        return _commit_on_job_connection(request)
    return writer.commit(request, may_withdraw=False)


def _commit_on_job_connection(request: RateRequest) -> Clearance | None:
    """Commit a request on this thread's Django connection, as soon as its key is not locked."""
    store = default_store()
    pauses = lock_pauses(request.key)
    while not (answers := store.try_spend(lambda: [request])):
        threading.Event().wait(next(pauses))
    answer = answers[request]
    if isinstance(answer, InvalidOption):
        raise answer
    return answer
