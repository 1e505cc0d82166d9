"""The measured job types of backwave_django itself."""

import time
from collections.abc import Callable
from typing import Any

import backwave_django as backwave
from testproject.bench import bodies
from testproject.bench.models import Row
from testproject.bench.ours import batches, mix  # noqa: F401 - declares its job types

BATCHES = batches.declare()
NOOP = backwave.job("bench.noop", queue="bench")(bodies.noop)
SLEEP = backwave.job("bench.sleep", queue="bench")(bodies.sleep)
AWAIT = backwave.job("bench.await", queue="bench")(bodies.await_answer)
ASYNC_QUERIES = backwave.job("bench.async_queries", queue="bench")(bodies.async_queries)
COMPUTE = backwave.job("bench.compute", queue="bench")(bodies.compute)
ORM = backwave.job("bench.orm", queue="bench")(bodies.orm)
INSERT = backwave.job("bench.insert", queue="bench")(bodies.insert)
OWN_PROCESS = backwave.job("bench.own_process", queue="bench", own_process=True)(bodies.orm)
MAIL = backwave.job("bench.mail", queue="bench")(bodies.mail)
NAP = backwave.job("bench.nap", queue="bench")(bodies.nap)
#: Five at once, however many slots there are.
LIMITED = backwave.job("bench.limited", queue="bench", limit=backwave.Limit("bench.gateway", 5))(
    bodies.limited
)
#: The same, with a second limit for each of 5,000 customers.
CUSTOMERS = backwave.job(
    "bench.customers",
    queue="bench",
    limit=[
        backwave.Limit("bench.gateway", 5),
        backwave.Limit("bench.shop:*", 2, by=lambda number: number % 5_000),
    ],
)(bodies.limited)
#: The first limit of the guide.
STRICT = backwave.job(
    "bench.strict",
    queue="bench",
    limit=backwave.Limit("bench.payments", 5, rate="10/second", strict=True),
)(bodies.sleep)
SPIN = backwave.job("bench.spin", queue="bench")(bodies.spin)
#: The first job of this type blocks all others.
BLOCKED = backwave.job("bench.blocked", queue="bench", limit=backwave.Limit("bench.blocked", 1))(
    bodies.occupy
)
#: Limits that never bind. Ten customers make ten lanes.
_VENDOR = backwave.Limit("bench.vendor", 10_000)
_QUOTA = backwave.Limit("bench.quota", rate="1000000/second", strict=False)
_CUSTOMER = backwave.Limit("bench.customer:*", 10_000, by=lambda number: number % 10)
ONE_LIMIT = backwave.job("bench.one_limit", queue="bench", limit=_CUSTOMER)(bodies.orm)
THREE_LIMITS = backwave.job(
    "bench.three_limits", queue="bench", limit=[_VENDOR, _QUOTA, _CUSTOMER]
)(bodies.orm)
VENDOR = backwave.job("bench.vendor", queue="bench", limit=backwave.Limit("vendor", 50))(
    bodies.noop
)
SHARED = backwave.job("bench.shared", queue="bench", share=lambda number: number % 100)(bodies.noop)
#: One job of this type fills its key.
FULL = backwave.job("bench.full", queue="bench", limit=backwave.Limit("bench.full", 1))(bodies.noop)
_BATCH = 1_000
KEY_COUNTS, SHARE_COUNTS = (1, 5_000, 50_000), (5_000, 50_000)


def _with_keys(count: int, body: Callable[[int], None]) -> backwave.JobType[[int], None]:
    limit = backwave.Limit("bench.tenant:*", 10_000, by=lambda number: number % count)
    return backwave.job(f"bench.{body.__name__}_keys_{count}", queue="bench", limit=limit)(body)


def _with_shares(count: int) -> backwave.JobType[[int], None]:
    declare = backwave.job(
        f"bench.shares_{count}", queue="bench", share=lambda number: number % count
    )
    return declare(bodies.orm)


#: The jobs of three tenants, in the order in which they are enqueued.
TENANTS = {"big": 10_000, "middle": 100, "small": 10}


def tenant_of(number: int) -> str:
    """Return whose job this is."""
    first = 0
    for tenant, count in TENANTS.items():
        first += count
        if number < first:
            return tenant
    raise ValueError(number)


NOOP_IN_TURNS = backwave.job("bench.noop_in_turns", queue="bench", share=tenant_of)(bodies.noop)
SLEEP_IN_TURNS = backwave.job("bench.sleep_in_turns", queue="bench", share=tenant_of)(bodies.sleep)

ORDERED = backwave.job("bench.ordered", queue="bench", unique="bench", if_duplicate="wait")(
    bodies.noop
)
ATOMIC = backwave.job("bench.atomic", queue="bench", atomic=True)(bodies.noop)


def _write_and_wait() -> None:
    Row.objects.create()
    bodies.occupy(0)


LONG_TRANSACTION = backwave.job("bench.transaction", queue="bench", atomic=True)(_write_and_wait)


@backwave.job("bench.gather", queue="bench")
def gather(count: int, ctx: backwave.JobContext = backwave.context()) -> int:
    """Fan out to ``count`` jobs, and continue."""
    return len(ctx.gather("parts", (NOOP.s(number) for number in range(count))))


@backwave.job("bench.batches", queue="bench")
def gather_in_batches(count: int, ctx: backwave.JobContext = backwave.context()) -> None:
    """Gather ``count`` jobs in batches, as the manual does."""
    for start in range(0, count, _BATCH):
        numbers = range(start, min(start + _BATCH, count))
        ctx.gather(f"batch {start}", (NOOP.s(number) for number in numbers))


@backwave.job("bench.part", queue="bench")
def part(seconds: float) -> None:
    """Sleep, unless ``seconds`` is 0."""
    if seconds:
        time.sleep(seconds)


@backwave.job("bench.gather_ten", queue="bench")
def gather_ten(seconds: float, ctx: backwave.JobContext = backwave.context()) -> None:
    """Gather ten parts that each take ``seconds``."""
    ctx.gather("parts", [part.s(seconds) for _ in range(10)])


@backwave.job("bench.debounced", queue="bench", unique=lambda key: key, debounce=60)
def debounced(key: str) -> None:
    """Do nothing. Only the enqueue is measured."""


KEYED_CALLS: dict[str, Callable[[str], object]] = {
    "unique": lambda key: NOOP.options(unique=key, if_duplicate="allow_after_failure").enqueue(0),
    "debounce": debounced.enqueue,
    "supersede": lambda key: NOOP.options(unique=key, if_duplicate="supersede").enqueue(0),
    "line": lambda key: NOOP.options(unique=key, if_duplicate="wait").enqueue(0),
    "chain": lambda _key: backwave.chain(NOOP.s(0), NOOP.s(1), NOOP.s(2)).enqueue(),
}


@backwave.job("bench.replay", queue="bench")
def replay(steps: int, wakes: int, ctx: backwave.JobContext = backwave.context()) -> None:
    """Take ``steps`` steps, then sleep and wake again and again."""
    for number in range(steps):
        ctx.remember(f"step {number}", int, number)
    for number in range(wakes):
        ctx.snooze(f"pause {number}", 0.5)


TYPES: dict[str, backwave.JobType[[int], Any]] = {
    "noop": NOOP,
    "noop_in_turns": NOOP_IN_TURNS,
    "sleep": SLEEP,
    "sleep_in_turns": SLEEP_IN_TURNS,
    "await": AWAIT,
    "async-queries": ASYNC_QUERIES,
    "compute": COMPUTE,
    "orm": ORM,
    "own_process": OWN_PROCESS,
    "mail": MAIL,
    "nap": NAP,
    "limited": LIMITED,
    "orm-1-limit": ONE_LIMIT,
    "orm-3-limits": THREE_LIMITS,
    "ordered": ORDERED,
    "line": ORDERED,
    "atomic": ATOMIC,
    "full": FULL,
    "limit-1": FULL,
    "vendor": VENDOR,
    "shared": SHARED,
    "strict": STRICT,
    "customers": CUSTOMERS,
    "blocked": BLOCKED,
    **{f"keys_{count}": _with_keys(count, bodies.orm) for count in KEY_COUNTS},
    "insert": INSERT,
    "insert-5000-keys": _with_keys(5_000, bodies.insert),
    **{f"shares_{count}": _with_shares(count) for count in SHARE_COUNTS},
}
