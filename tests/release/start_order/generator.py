"""Draws workloads in which all features of limits meet. The same seed gives the same workload."""

from collections.abc import Iterator
from datetime import timedelta
from itertools import count
from random import Random  # noqa: TID251 - seeded

from msgspec.structs import replace

from tests.release.start_order.workloads import (
    MILLISECOND,
    SECOND,
    START,
    WEEK,
    Group,
    HoldLifted,
    Job,
    Limit,
    LimitSet,
    Rate,
    Workload,
)

QUEUES = ("bulk", "web")
#: The intervals of these are whole microseconds, so that no rounding decides a start.
RATES = (Rate(2), Rate(5), Rate(20), Rate(10, 2 * SECOND))
STRICT_RATES = (Rate(3, strict=True), Rate(10, 2 * SECOND, strict=True))
#: The keys that a job can have. A job gets the key of its customer in place of the pattern.
KEY_LISTS = (
    ("customer:*",),
    ("vendor", "customer:*"),
    ("vendor",),
    ("quota", "vendor", "customer:*"),
    ("api",),
    ("mail",),
    ("strict",),
)
MEAN_RUN = 250 * MILLISECOND


def generate(seed: int, *, customers: int, blocked: int, lasts_for: timedelta) -> Workload:
    """Return a workload with a key for each customer, and ``blocked`` jobs under a stopped key."""
    return Generator(seed, customers=customers, lasts_for=lasts_for).workload(blocked=blocked)


class Generator:
    def __init__(self, seed: int, *, customers: int, lasts_for: timedelta) -> None:
        self._random = random = Random(seed)  # noqa: S311 - no secret
        self._numbers = count(1)
        self._customers = customers
        self._lasts_for = lasts_for
        # Each workload leaves out some features, so that the others meet more often.
        self._key_lists = [(), KEY_LISTS[0], *random.sample(KEY_LISTS, random.randint(2, 5))]
        self._priorities = random.choice([(0,), (0, 0, 0, 0, 0, 10), (-5, 0, 0, 0, 0, 10, 100)])
        self._shares = random.choice([0, 0, 3, customers])

    def workload(self, *, blocked: int) -> Workload:
        groups = self._draw_groups()
        slots = sum(group.pumps * group.slots for group in groups)
        jobs = (
            *self._draw_blocked_jobs(blocked),
            *self._draw_backlogs(),
            *self._draw_arrivals(slots),
        )
        return Workload(
            jobs=jobs,
            lasts_for=self._lasts_for,
            limits=self._draw_limits(),
            groups=groups,
            changes=tuple(self._draw_changes(jobs)),
            hints=self._random.random() < 0.7,
        )

    def _draw_groups(self) -> tuple[Group, ...]:
        random = self._random
        return (
            Group(("bulk",), pumps=random.randint(1, 2), slots=random.randint(3, 8)),
            Group(random.choice([("web",), ("web", "bulk")]), pumps=random.randint(1, 2), slots=4),
        )

    def _draw_limits(self) -> dict[str, Limit]:
        random = self._random
        limits = {
            "customer:*": random.choice([Limit(1), Limit(2), Limit(1000), Limit(2, Rate(5))]),
            "vendor": Limit(random.choice([2, 5, 1000])),
            "quota": Limit(rate=random.choice(RATES)),
            "api": Limit(random.randint(1, 2)),
            "mail": Limit(random.choice([None, 3]), random.choice(RATES)),
            "strict": Limit(rate=random.choice(STRICT_RATES)),
            "stopped": Limit(0),
        }
        if random.random() < 0.2:
            limits["queue:bulk"] = Limit(random.randint(3, 8))
        return limits

    def _draw_blocked_jobs(self, jobs: int) -> Iterator[Job]:
        for _ in range(jobs):
            alone = self._random.random() < 0.5
            keys = ("stopped",) if alone else ("stopped", "customer:*")
            yield self._draw_job(START, keys=keys, queue="bulk")

    def _draw_backlogs(self) -> Iterator[Job]:
        """Yield a few long backlogs, and a job for each customer that is due now or next week."""
        random = self._random
        for _ in range(random.randint(0, 3)):
            first = self._draw_job(START, keys=random.choice(self._key_lists), queue="bulk")
            for _ in range(random.randint(20, 150)):
                yield replace(first, number=next(self._numbers), priority=0)
        part_due = random.choice([0.01, 0.5, 1])
        keys = random.choice(KEY_LISTS[:2])
        for customer in range(self._customers):
            job = self._draw_job(START, keys=keys, queue="bulk", customer=customer)
            yield job if random.random() < part_due else replace(job, delay=WEEK)

    def _draw_arrivals(self, slots: int) -> Iterator[Job]:
        """Yield jobs throughout the workload, from half as many as the slots can run to more."""
        random = self._random
        load = random.choice([0.5, 1, 1.5])
        jobs = round(load * slots * (self._lasts_for / MEAN_RUN))
        for at in sorted(self._draw_instant() for _ in range(jobs)):
            queue = random.choices(QUEUES, weights=[3, 1])[0]
            job = self._draw_job(at, keys=random.choice(self._key_lists), queue=queue)
            delay = random.choices([START, 2 * SECOND, -2 * SECOND], weights=[30, 2, 1])[0]
            holds = bool(job.keys) and random.random() < 0.02
            holds_for = random.choice([SECOND, WEEK]) if holds else None
            yield replace(job, delay=delay, holds_for=holds_for)

    def _draw_job(
        self, at: timedelta, *, keys: tuple[str, ...], queue: str, customer: int | None = None
    ) -> Job:
        random = self._random
        if customer is None:
            # A few customers have most of the jobs.
            customer = int(self._customers * random.random() ** 4)
        has_share = self._shares and random.random() < 0.8
        return Job(
            number=next(self._numbers),
            at=at,
            queue=queue,
            priority=random.choice(self._priorities),
            keys=tuple(key.replace("*", str(customer)) for key in keys),
            share=f"share {customer % self._shares}" if has_share else "",
            runs_for=MEAN_RUN * random.uniform(0.2, 1.8),
        )

    def _draw_changes(self, jobs: tuple[Job, ...]) -> Iterator[LimitSet | HoldLifted]:
        random = self._random
        for _ in range(self._lasts_for // (2 * SECOND)):
            key = random.choice(["customer:*", "customer:0", "vendor", "api", "mail", "quota"])
            number = random.choice([None, 0, 1, 3, 1000])
            rate = random.choice([None, None, None, *RATES, STRICT_RATES[0]])
            yield LimitSet(self._draw_instant(), key, Limit(number, rate))
        yield LimitSet(self._lasts_for * random.uniform(0.6, 1), "stopped", Limit(2))
        for job in jobs:
            if job.holds_for == WEEK:
                yield HoldLifted(job.at + 3 * SECOND, job.keys[-1])

    def _draw_instant(self) -> timedelta:
        return self._random.randrange(self._lasts_for // MILLISECOND) * MILLISECOND
