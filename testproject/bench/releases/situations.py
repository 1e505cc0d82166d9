"""The rows of the comparison. This module does not import Backwave, whose version varies."""

from itertools import product
from typing import Final, NamedTuple

#: The job type of each kind of work.
KINDS: Final = {"plain": "orm", "limited": "limited", "strict": "strict", "shared": "shares_5000"}
BACKLOGS: Final = {"small": 500, "large": 100_000}
NEIGHBOURS: Final = ("alone", "compute", "blocked")
PAGES: Final = ("list", "job", "failures")
#: How many tokens each job has among its arguments.
TOKEN_COUNTS: Final = {"usual": 200, "tenfold": 2_000}
RATE: Final = "starts/s"
FEATURES: Final = (
    "atomic",
    "chain",
    "limit-1",
    "line",
    "batches",
    "harness-schedule",
    "harness-job",
)


class Situation(NamedTuple):
    """A measurement: the name of its function in this package, and the arguments for that."""

    function: str
    unit: str
    arguments: tuple[object, ...]


class Request(NamedTuple):
    """A kind of enqueue in a request, and whether a waiting job already has its key."""

    kind: str
    is_key_taken: bool


REQUESTS: Final = {
    "request-unique": Request("unique", is_key_taken=False),
    "request-duplicate": Request("unique", is_key_taken=True),
    "request-debounce": Request("debounce", is_key_taken=False),
    "request-debounce-again": Request("debounce", is_key_taken=True),
    "request-supersede": Request("supersede", is_key_taken=True),
    "request-line": Request("line", is_key_taken=True),
    "request-chain": Request("chain", is_key_taken=False),
}


def _list_situations() -> dict[str, Situation]:
    found = {}
    pairs = [*product(NEIGHBOURS, KINDS), ("paused", "plain"), ("rekeyed", "plain")]
    for neighbour, kind in pairs:
        arguments = (KINDS[kind], neighbour)
        found[f"{kind}-single-{neighbour}"] = Situation("pace.single_jobs", "ms", arguments)
        for size, count in BACKLOGS.items():
            name = f"{kind}-{size}-{neighbour}"
            found[name] = Situation("pace.backlog", RATE, (*arguments, count))
    found["limited-large-unkeyed"] = Situation(
        "pace.backlog", RATE, ("limited", "unkeyed", BACKLOGS["large"])
    )
    found["customers-large-alone"] = Situation(
        "pace.backlog", RATE, ("customers", "alone", BACKLOGS["large"])
    )
    for size, count in TOKEN_COUNTS.items():
        for page in PAGES:
            found[f"page-{page}-{size}"] = Situation("values.page", "ms", (page, count))
        found[f"log-secrets-{size}"] = Situation("values.log_lines", "ms", (count,))
    found["search-text"] = Situation("search.find_one_job", "ms", ("search", "order-17"))
    found["search-tag"] = Situation("search.find_one_job", "ms", ("tag", "order=order-17"))
    for name in REQUESTS:
        found[name] = Situation("enqueues.added_milliseconds", "ms", (name,))
    for name, seconds in {"fan-in-empty": 0, "fan-in-sleeping": 0.05}.items():
        found[name] = Situation("fan_in.gather_milliseconds", "ms", (seconds,))
    for name in FEATURES:
        found[f"feature-{name}"] = Situation("features.milliseconds", "ms", (name,))
    found["item-life"] = Situation("item_life.microseconds", "µs CPU", ())
    return found


def _list_long_transactions(prefix: str, *, divisor: int) -> dict[str, Situation]:
    found = {}
    for kind, body in {"plain": "noop", "limited": "vendor", "shared": "shared"}.items():
        found[f"{prefix}snapshot-{kind}"] = Situation(
            "snapshots.buffers_beside_snapshot", "buffers", (body, 90_000 // divisor)
        )
    for neighbour in ("alone", "atomic"):
        found[f"{prefix}last-limited-{neighbour}"] = Situation(
            "snapshots.last_of_backlog", RATE, (neighbour, 60_000 // divisor)
        )
    return found


#: These take up to ten minutes for each version, so they run only on request.
FULL_SIZE_SITUATIONS: Final = _list_long_transactions("full-", divisor=1)
POSTGRESQL_SITUATIONS: Final = {
    **_list_long_transactions("", divisor=6),
    "many-queues": Situation("snapshots.buffers_with_queues", "buffers", (200,)),
    **{
        name.replace("request", "trips"): Situation("enqueues.added_round_trips", "trips", (name,))
        for name in REQUESTS
    },
    **FULL_SIZE_SITUATIONS,
}
SITUATIONS: Final = _list_situations() | POSTGRESQL_SITUATIONS
#: Rekeying happens once per new limit, so its speed does not decide about a release.
#: Versions before 1.3 cannot supersede, and those before 2.2 have no batches.
ON_REQUEST: Final = frozenset(
    (
        *FULL_SIZE_SITUATIONS,
        "item-life",
        *(name for name in SITUATIONS if name.endswith(("rekeyed", "unkeyed", "supersede"))),
    )
)
