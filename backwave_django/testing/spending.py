"""``ctx.spend`` in a test, where a second connection would escape the test's transaction."""

from datetime import datetime

from django.db import transaction

from backwave_django.core.limits.spending import Expense
from backwave_django.jobs.runtime.cancellation import AttemptSignals
from backwave_django.pumps.attempts.spending import TokenSpender, spend_on_job_connection
from backwave_django.store.opening import default_store


class DeferredSpender(TokenSpender):
    """Stores an attempt's charges after it has ended, so that they survive its rollback.

    No job can start in between, because the harness runs on one thread.
    """

    def __init__(self) -> None:
        self._charges: list[tuple[Expense, datetime]] = []

    def _commit(self, expense: Expense, _signals: AttemptSignals, /) -> None:
        store = default_store()
        # A dry run raises what a worker would.
        with store.executor.transaction():
            spend_on_job_connection(expense)
            transaction.set_rollback(True, using=store.executor.using)
        self._charges.append((expense, store.clock()))

    def flush(self) -> None:
        """Store the charges of the attempt that has just ended."""
        charges, self._charges = self._charges, []
        for expense, at in charges:
            spend_on_job_connection(expense, at=at)
