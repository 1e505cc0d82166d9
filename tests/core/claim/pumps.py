"""A pump's claims on the reference store, with pages so small that 100 jobs are a large level."""

from collections import Counter

import pytest
from msgspec.structs import replace

from backwave_django.core.claim.memory import ClaimCache
from backwave_django.core.claim.search import ClaimSearch
from backwave_django.core.claim.tuning import ClaimTuning
from backwave_django.core.limits.keys import LimitSpec, join_keys
from backwave_django.core.limits.rates import Rate
from backwave_django.core.store_settings import StoreSettings
from tests.conformance.subjects import memory_subject
from tests.support.builders import (
    MINUTE,
    SECOND,
    T0,
    claim_request,
    make_declared_limits,
    new_job,
    succeeded,
)
from tests.support.memory_store.claims import MemoryClaimTables

NOW = T0 + MINUTE
MOMENT = SECOND / 100
CODE = make_declared_limits(
    {
        "vendor": LimitSpec(2),
        "customer:*": LimitSpec(1),
        "hourly:*": LimitSpec(rate=Rate.parse("1/hour")),
        "stopped": LimitSpec(0),
        "stopped:*": LimitSpec(0),
    }
)


def customers(count):
    return [join_keys(["vendor", f"customer:{number}"]) for number in range(count)]


class Pump:
    """Claims from the reference store as a real pump does, and counts what it reads."""

    def __init__(self):
        self.store = memory_subject(StoreSettings()).store
        self.memory = ClaimCache()
        self.tuning = ClaimTuning(small_page=16, page=50, lookahead=40)
        self.read = Counter()
        #: The keys that another claim holds, unless this one waits for them.
        self.busy = set()
        #: Whether another claim is shelving jobs.
        self.is_shelving_busy = False
        self.has_floors = False
        self._numbers = iter(range(1, 10**6))

    def tune(self, **values):
        self.tuning = replace(self.tuning, **values)

    def enqueue(self, *keys, **options):
        jobs = [new_job(next(self._numbers), limit_key=key, **options) for key in keys]
        self.store.enqueue(jobs)
        return tuple(job.id.int for job in jobs)

    def search(self, now=NOW, **options):
        request = claim_request(**{"declared": CODE} | options)
        self.read.clear()
        tables = Watched(self, request, now)
        return ClaimSearch(tables, self.memory, request, tuning=self.tuning, now=now)

    def claim(self, now=NOW, **options):
        return self.search(now, **options).run()

    def poll(self, now=NOW, **options):
        """Claim until an answer is exhausted. Return all jobs."""
        jobs = []
        for _ in range(200):
            answer = self.claim(now, **options)
            jobs += answer.jobs
            if answer.exhausted:
                return jobs
        pytest.fail("the pump spins")

    def run(self, count, now=NOW, **options):
        """Claim and finish ``count`` jobs, or at most a batch more. Return them."""
        jobs = []
        for _ in range(100 + 3 * count):
            claimed = self.claim(now, **options).jobs
            self.store.report(list(map(succeeded, claimed)), now=now)
            jobs += claimed
            if len(jobs) >= count:
                return jobs
        pytest.fail(f"only {len(jobs)} jobs have started")

    def remembered(self):
        """Return the keyed subqueues in this pump's memory."""
        levels = (level for queue in self.memory.queues.values() for level in queue.levels.values())
        return [subqueue for level in levels for subqueue in level.backlog.heads if subqueue.key]

    def shelved(self):
        return sum(job.shelf is not None for job in self.store.tables.jobs.values())


class Watched(MemoryClaimTables):
    def __init__(self, pump, request, now):
        super().__init__(pump.store.tables, request, now=now)
        self._pump = pump

    def survey(self):
        return super().survey()._replace(has_floors=self._pump.has_floors)

    def _build_page(self, jobs):
        self._pump.read.update(["jobs"] * len(jobs))
        return super()._build_page(jobs)

    def read_jobs(self, subqueues, *, limit):
        self._pump.read["subqueues"] += len(subqueues)
        return super().read_jobs(subqueues, limit=limit)

    def load_capacities(self, keys):
        self._pump.read["keys"] += len(keys)
        return super().load_capacities(keys)

    def lock(self, keys, *, wait_for=None):
        return set(keys) - (self._pump.busy - {wait_for})

    def shelve(self, counts):
        return 0 if self._pump.is_shelving_busy else super().shelve(counts)
