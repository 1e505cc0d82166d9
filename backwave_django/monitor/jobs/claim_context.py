"""The queues, limits and pumps that decide when some jobs can start."""

from collections.abc import Mapping, Sequence
from datetime import datetime
from functools import cache, cached_property
from uuid import UUID

from django.db.models import Count

from backwave_django.conf import get_config
from backwave_django.core.limits.keys import keys_of, queue_of
from backwave_django.core.limits.reservations import Reservation
from backwave_django.models import Job, Lease, Queue
from backwave_django.monitor.limits import LimitView, has_key, limit_views
from backwave_django.monitor.pumps import PumpView, pump_views
from backwave_django.store import default_store
from backwave_django.store.claim.reservations import read_reservations

#: Jobs that are named as holders of a limit.
MAX_HOLDERS = 5


class ClaimContext:
    """A cache that reads each fact when it is first needed, once for all ``jobs``.

    Reasons say who paused a queue, and why, only if ``pauses``.
    """

    def __init__(self, jobs: Sequence[Job], *, clock: datetime, pauses: bool = True) -> None:
        self.pauses = pauses
        self._jobs = jobs
        self._clock = clock
        self.holders = cache(_holders)

    @cached_property
    def queues(self) -> Mapping[str, Queue]:
        """The queues of the jobs, if they have a row."""
        return Queue.objects.using(get_config().database).in_bulk({job.queue for job in self._jobs})

    @cached_property
    def limits(self) -> Mapping[str, LimitView]:
        """The limits of the jobs' queues and keys."""
        keys = {key for job in self._jobs for key in keys_of(job.queue, job.limit_key)}
        return limit_views(sorted(keys), clock=self._clock)

    @cached_property
    def reservations(self) -> Mapping[str, Reservation]:
        """The places that are reserved under the jobs' keys."""
        keys = [key for key, view in self.limits.items() if view.may_be_reserved]
        return read_reservations(default_store(), keys, now=self._clock)

    @cached_property
    def pumps(self) -> Sequence[PumpView]:
        """The pumps that claim jobs."""
        return pump_views(clock=self._clock, gone=False)

    @cached_property
    def running(self) -> Mapping[UUID, int]:
        """How many jobs each busy pump is running."""
        leases = Lease.objects.using(get_config().database).order_by()
        return dict(leases.values_list("pump_id").annotate(count=Count("pk")))


def _holders(key: str) -> list[UUID]:
    """Return jobs that run under a limit: one more than are named, if there are so many."""
    queue, leases = queue_of(key), Lease.objects.using(get_config().database)
    held = leases.filter(has_key(key)) if queue is None else leases.filter(queue=queue)
    return list(held.order_by("job_id").values_list("job_id", flat=True)[: MAX_HOLDERS + 1])
