"""``ctx.spend``: charges tokens to one of a running job's limit keys, and waits for the commit.

An outage is retried, because an error would repeat the job's paid call. If only the response to a
commit was lost, the tokens count twice, which errs on the side of the budget.

The *writer* is the thread in ``expense_writer``, which commits on a connection of its own.
"""

from __future__ import annotations

import os
import threading
import time
from itertools import count
from typing import TYPE_CHECKING, Final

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
from backwave_django.core.limits.spending import Expense
from backwave_django.jobs.declare.registry import declared_limits
from backwave_django.pumps.attempts.checkpoints import (
    is_in_transaction,
    is_worth_retrying,
    pause_before_retry,
)
from backwave_django.pumps.attempts.expense_writer import KeyStaysLocked, get_writer, lock_pauses
from backwave_django.pumps.attempts.permits import has_one_writer
from backwave_django.pumps.retries import describe_valid_limits, map_limits_to_keys
from backwave_django.store.opening import default_store

if TYPE_CHECKING:
    from datetime import datetime

    from backwave_django.core.lifecycle.job import LeasedJob
    from backwave_django.jobs.runtime.cancellation import AttemptSignals

#: How long a job retries while it has a transaction open. This is short, because that transaction
#: holds a session, which the writer and the pump may be waiting for.
_RETRY_IN_TRANSACTION_SECONDS: Final = 2.0


class TokenSpender:
    """Charges the tokens that jobs spend. Any number of threads may use it."""

    @async_unsafe
    def spend(self, job: LeasedJob, signals: AttemptSignals, limit: object, amount: int) -> None:
        """Take ``amount`` from the job's key under ``limit``; see ``JobContext.spend``."""
        name = getattr(limit, "key", limit)
        keys = map_limits_to_keys(job)
        if not isinstance(name, str) or name not in keys:
            raise InvalidOption("limit", name, describe_valid_limits(job))
        if has_one_writer() and is_in_transaction(connections[get_config().database]):
            raise InsideTransaction(
                "ctx.spend() commits on its own, but SQLite allows only one writer: use it outside "
                "transaction.atomic() and checkpoints, and not in a job with atomic=True"
            )
        # The key is ``None`` if the limit's ``by`` function exempts this job.
        if key := keys[name]:
            declared = declared_limits().limits
            expense = Expense(key=key, amount=amount, queue=job.queue, declared=declared)
            self._commit(expense, signals)

    def _commit(self, expense: Expense, signals: AttemptSignals, /) -> None:
        wrapper = connections[get_config().database]
        session = wrapper.connection
        _commit_with_retries(expense, signals, wrapper)
        if session is not None and wrapper.connection is not session:
            raise StoreUnavailable(
                "ctx.spend() has counted the tokens, but the job has lost its database session, "
                "with any settings and locks"
            )


def _commit_with_retries(
    expense: Expense, signals: AttemptSignals, wrapper: BaseDatabaseWrapper
) -> None:
    has_transaction = is_in_transaction(wrapper)
    began = time.perf_counter()
    for tries in count(1):
        try:
            if has_transaction:
                get_writer(os.getpid()).commit(expense, may_withdraw=False)
            else:
                # On SQLite, another connection's commit would make the job's snapshot stale.
                _commit_on_any_connection(
                    expense, wrapper, prefers_writer=tries == 1 and not has_one_writer()
                )
            break
        except KeyStaysLocked:
            raise
        except StoreError as error:
            if has_transaction and time.perf_counter() - began > _RETRY_IN_TRANSACTION_SECONDS:
                raise
            if not (
                is_worth_retrying(error, tries=tries) and pause_before_retry(signals, tries=tries)
            ):
                raise


def _commit_on_any_connection(
    expense: Expense, wrapper: BaseDatabaseWrapper, *, prefers_writer: bool
) -> None:
    """Fall back on the job's own connection, because jobs may hold all that the server allows.

    If that is broken, it stays so. A new one would silently lack the job's settings and locks.
    """
    writer = get_writer(os.getpid())
    if prefers_writer and writer.commit(expense, may_withdraw=True):
        return
    if wrapper.connection is None or wrapper.is_usable():
        spend_on_job_connection(expense)
    else:
        writer.commit(expense, may_withdraw=False)


def spend_on_job_connection(expense: Expense, *, at: datetime | None = None) -> None:
    """Count an expense on this thread's Django connection, as soon as its key is not locked."""
    store = default_store()
    pauses = lock_pauses(expense.key)
    while not (results := store.try_spend(lambda: [expense], at=at)):
        threading.Event().wait(next(pauses))
    if error := results[expense]:
        raise error
