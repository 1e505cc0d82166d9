"""The hook through which an attempt has its pump write something before its outcome.

An example is the result of a Celery task, which is stored apart from the job's outcome. The pump
writes such values for many attempts at once, because a connection and a commit for each would cost
more than a short job does. An outcome is reported only once its attempt's values are stored.
"""

from collections.abc import Callable, Collection, Sequence
from contextvars import ContextVar
from typing import Any, Final, NamedTuple
from uuid import UUID

from backwave_django.core.lifecycle.outcomes import Outcome


class DeferredWrite(NamedTuple):
    """A value of the attempt with this lease.

    ``write_all`` takes the pump's store and a batch of such values. It returns those whose rows
    were locked, which are tried again.
    """

    lease_id: UUID
    write_all: Callable[[Any, Sequence[Any]], Collection[Any]]
    value: Any


class DeferredWrites:
    """The values that one pump has yet to write. Any thread may ``add`` one."""

    def __init__(self) -> None:
        self._new: list[DeferredWrite] = []
        #: The writes that have found their rows locked. Each is retried with its attempt's outcome.
        self._locked: list[DeferredWrite] = []

    def add(self, write: DeferredWrite) -> None:
        """Have the pump write a value before its next report."""
        self._new.append(write)

    def flush(self, store: object, outcomes: Sequence[Outcome]) -> Sequence[Outcome]:
        """Write the new values and retry those of ``outcomes``. Return the outcomes that are ready.

        If the store raises, all values are kept.
        """
        if not (self._new or self._locked):
            return outcomes
        count = len(self._new)  # Workers may add more meanwhile.
        leases = {outcome.lease_id for outcome in outcomes}
        writes = [each for each in self._locked if each.lease_id in leases] + self._new[:count]
        locked = [each for each in self._locked if each.lease_id not in leases]
        for write_all in dict.fromkeys(each.write_all for each in writes):
            batch = [each for each in writes if each.write_all is write_all]
            refused = write_all(store, [each.value for each in batch])
            locked += [each for each in batch if each.value in refused]
        del self._new[:count]
        self._locked = locked
        waiting = self.waiting_leases
        return [outcome for outcome in outcomes if outcome.lease_id not in waiting]

    @property
    def waiting_leases(self) -> set[UUID]:
        """The leases whose outcomes have to wait, because a row was locked."""
        return {each.lease_id for each in self._locked}

    def keep_only(self, leases: Collection[UUID]) -> None:
        """Give up on the locked rows of all attempts except those of ``leases``."""
        self._locked = [each for each in self._locked if each.lease_id in leases]


#: Where the running attempt adds its deferred writes, or ``None`` if it must write them itself.
current_deferred_writes: Final[ContextVar[DeferredWrites | None]] = ContextVar(
    "backwave_deferred_writes", default=None
)
