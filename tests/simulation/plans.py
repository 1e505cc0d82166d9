"""A plan describes everything that happens to a cluster from outside, so it determines a run.

Each fault is addressed by what it affects, such as a node's third claim or a job's second run, and
never by the order in which it was drawn. So removing one fault does not move any other.
"""

import json
from dataclasses import asdict, dataclass, field, fields
from pathlib import Path
from typing import Any
from zlib import crc32

#: The plans that have caught a bug, real or planted. CI runs them all.
SAVED_PLANS = Path(__file__).parent / "plans"
#: What a job function does: how it ends, after how many seconds, and whether it stops when asked.
Behaviour = tuple[str, float, bool]


@dataclass(frozen=True, kw_only=True)
class Group:
    """The settings of a worker group. Durations are in seconds."""

    name: str
    queues: list[str]
    weights: dict[str, int] | None = None
    pool_size: int = 2
    batch: int = 4
    outcome_batch: int = 4
    poll: float = 1.0
    most_poll: float | None = None
    maintenance: float = 2.0
    shutdown: float = 8.0
    knows: list[str] = field(default_factory=lambda: ["once", "twice", "hasty", "rare"])


@dataclass(frozen=True, kw_only=True)
class NodePlan:
    """One node: its group, its start time, and whether its host reports dead pumps.

    ``declares`` has the limits in its code, by key. Nodes may run different code. A node that
    ``stops`` "once" or "after 2 jobs" is started again and again.
    """

    group: str
    start: float = 0.0
    tells_of_the_dead: bool = False
    declares: dict[str, int] = field(default_factory=dict)
    stops: str = ""


@dataclass(frozen=True, kw_only=True)
class JobPlan:
    """One job. Jobs with the same ``at`` and ``batch`` are enqueued together."""

    at: float
    queue: str = "a"
    wire_name: str = "twice"
    batch: int = 0
    priority: int = 0
    delay: float | None = None
    #: The job has been due for this long when it is committed, at ``at``.
    commit_takes: float = 0.0
    deadline: float | None = None
    limit_key: str | None = None
    unique_key: str | None = None
    if_duplicate: str = "allow_after_failure"
    parents: list[tuple[int, str]] = field(default_factory=list)
    #: One behaviour for each run. Later runs return immediately.
    bodies: list[Behaviour] = field(default_factory=list)


@dataclass(frozen=True, kw_only=True)
class SchedulePlan:
    """One schedule, which runs until the plan ends."""

    name: str
    every: float
    queue: str = "a"
    wire_name: str = "twice"
    no_overlap: bool = False
    catch_up: str = "skip"
    #: Whether code saves it at run time, instead of declaring it.
    is_saved: bool = False


@dataclass(frozen=True, kw_only=True)
class Action:
    """An operator's action.

    Its target is a job's number, a queue, a key, a job type, a node, a schedule, an owner, or the
    batch of a workflow's jobs.
    """

    at: float
    kind: str
    target: str
    value: float | None = None
    rate: str = ""


@dataclass(frozen=True, kw_only=True)
class Fault:
    """One injected fault. Which fields apply depends on the kind: see ``cluster/faults.py``."""

    kind: str
    node: int | None = None
    at: float = 0.0
    lasts: float = 0.0
    #: For a fault of one round trip or one run: the command or job, and which occurrence.
    what: str = ""
    nth: int = 0
    how: str = ""


@dataclass(frozen=True, kw_only=True)
class Plan:
    """A workload, the cluster that runs it, and the faults to inject."""

    seed: int
    level: str = "none"
    lease: float = 12.0
    heartbeat: float = 4.0
    grace: float = 20.0
    ends: float = 60.0
    groups: list[Group] = field(default_factory=list)
    nodes: list[NodePlan] = field(default_factory=list)
    jobs: list[JobPlan] = field(default_factory=list)
    schedules: list[SchedulePlan] = field(default_factory=list)
    actions: list[Action] = field(default_factory=list)
    faults: list[Fault] = field(default_factory=list)
    #: The terminal states that have an observer.
    observed: list[str] = field(default_factory=list)
    #: The batches of jobs that are workflows.
    workflows: list[int] = field(default_factory=list)
    #: The job types whose job functions are atomic.
    atomic: list[str] = field(default_factory=list)
    #: The fraction of commits that are followed by ``on_commit`` callbacks.
    callbacks: float = 0.0
    #: The job types whose functions must not start twice by themselves.
    at_most_once: list[str] = field(default_factory=list)
    #: The job types whose functions are async.
    on_loop: list[str] = field(default_factory=list)
    #: The job types whose job functions save their position as they run.
    saving: list[str] = field(default_factory=list)
    #: The job types whose jobs have shares.
    sharing: list[str] = field(default_factory=list)
    #: The job types that have a batch; see ``oracles.calls``.
    batching: list[str] = field(default_factory=list)
    #: How often clients enqueue a job in line, a debounced job or one that waits, or cancel one.
    waiting: int = 0
    #: The fields of ``ClaimTuning`` that differ from their defaults. Durations are in seconds.
    tuning: dict[str, float] = field(default_factory=dict)
    #: The fraction of attempts whose job function is called well after the claim.
    late_starts: float = 0.0
    #: The strict rate and the margin that all nodes declare for ``cluster.throttling.VENDOR``.
    vendor_rate: str = ""
    vendor_margin: float = 0.0
    #: The number of the kept limit that all nodes declare, or 0; see ``oracles.kept_slots``.
    kept_slots: int = 0
    #: Whether jobs have owners; see ``oracles.owners``.
    has_owners: bool = False
    #: Whether all nodes share a container, which a job that kills its process kills as a whole.
    dies_as_a_whole: bool = False
    #: The invariant that a failing run violated, as a note for the reader.
    broke: str = ""

    def roll(self, *address: object) -> float:
        """Return a number from 0 to 1 that depends only on the seed and the address.

        It decides details, such as latencies, that need no fault of their own.
        """
        return crc32(repr((self.seed, *address)).encode()) / 2**32

    def to_json(self) -> str:
        return json.dumps(asdict(self), indent=1) + "\n"


def parse_plan(text: str) -> Plan:
    values = json.loads(text)
    kinds: dict[str, Any] = {
        "groups": Group,
        "nodes": NodePlan,
        "jobs": JobPlan,
        "schedules": SchedulePlan,
        "actions": Action,
        "faults": Fault,
    }
    parts = {
        name: [_build_dataclass(kind, item) for item in values.get(name, ())]
        for name, kind in kinds.items()
    }
    return Plan(**{**values, **parts})


def read_plan(path: Path) -> Plan:
    return parse_plan(path.read_text())


def _build_dataclass(kind: Any, values: dict[str, Any]) -> Any:
    known = {item.name for item in fields(kind)}
    assert values.keys() <= known, f"{kind.__name__} has no {sorted(values.keys() - known)}"
    arguments = dict(values)
    for name in {"parents", "bodies"} & arguments.keys():
        arguments[name] = [tuple(item) for item in arguments[name]]
    return kind(**arguments)
