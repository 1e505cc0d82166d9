"""Takes the tokens that running jobs spend out of their keys' buckets.

A rate allows a number of *tokens* in each period, and a key's *bucket* records how many are used
up. An *expense* is a running job's request to count some more tokens against a key.
"""

from collections.abc import Callable, Sequence
from datetime import datetime

from backwave_django.core.errors import InvalidOption
from backwave_django.core.limits.buckets import RateBucket
from backwave_django.core.limits.keys import LimitTable
from backwave_django.core.limits.spending import Expense, apply_expense
from backwave_django.store.claim.buckets import save_buckets
from backwave_django.store.claim.capacity import LimitUsage
from backwave_django.store.sql.deadlocks import retry_after_deadlock
from backwave_django.store.sql.faults import database_errors, is_lock_timeout
from backwave_django.store.sql.session import Session

#: For each expense, why it was refused, or ``None`` if it was counted.
type _Results = dict[Expense, InvalidOption | None]


@retry_after_deadlock
def try_spend(
    session: Session, list_expenses: Callable[[], Sequence[Expense]], *, at: datetime | None = None
) -> _Results:
    """Count expenses in one commit. The result omits those whose keys others have locked.

    Expenses are listed again after a wait for a lock, so that later ones need not wait once more.
    ``at`` defaults to the database's time once the keys are locked.
    """
    executor = session.executor
    database = session.database
    # Claims queue for a busy key, so it may never be free for a transaction that does not queue.
    # The statement sets a timeout, which must not stay behind in a test's transaction.
    if database.lock_limit_key_with_timeout and not executor.in_transaction:
        try:
            with executor.transaction():
                first = list_expenses()[0].key
                executor.fetch(database.lock_limit_key_with_timeout, {"key": first})
                expenses = list_expenses()
                others = sorted({expense.key for expense in expenses} - {first})
                locked = database.try_lock_limit_keys(executor, others) if others else set()
                return _spend(session, expenses, {first, *locked}, at)
        except database_errors() as error:
            if not is_lock_timeout(error):
                raise
    with executor.transaction():
        expenses = list_expenses()
        locked = database.try_lock_limit_keys(executor, sorted({each.key for each in expenses}))
        return _spend(session, expenses, locked, at) if locked else {}


def _spend(
    session: Session, expenses: Sequence[Expense], locked: set[str], at: datetime | None
) -> _Results:
    now = at or session.clock()
    usage = LimitUsage(session, locked)
    stored = usage.build_capacities(usage.resolve_limits(LimitTable()), now=now)
    changed: dict[str, RateBucket] = {}
    results: _Results = {expense: None for expense in expenses if expense.key in locked}
    for expense in results:
        before = changed.get(expense.key, stored[expense.key].bucket)
        try:
            if after := apply_expense(expense, before, chosen=usage.operator_limits, now=now):
                changed[expense.key] = after
        except InvalidOption as error:
            results[expense] = error
    save_buckets(session, changed)
    return results
