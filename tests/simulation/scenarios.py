"""Generates plans. One seed decides the cluster, the workload and the faults."""

from copy import replace
from random import Random  # noqa: TID251 - seeded here, and nowhere else in a run

from backwave_django.core.lifecycle.states import TERMINAL_JOB_STATES
from backwave_django.core.limits.keys import join_keys, queue_key
from tests.simulation.backlogs import with_hard_claims
from tests.simulation.oracles.calls import with_batches
from tests.simulation.oracles.crashes import with_crashing_jobs
from tests.simulation.oracles.deploys import with_deploys
from tests.simulation.oracles.kept_slots import with_kept_limit
from tests.simulation.oracles.owners import with_owners
from tests.simulation.oracles.repeats import with_released_job
from tests.simulation.oracles.shares import with_shares
from tests.simulation.plans import (
    Action,
    Behaviour,
    Fault,
    Group,
    JobPlan,
    NodePlan,
    Plan,
    SchedulePlan,
)
from tests.simulation.vendors import with_vendor

WIRE_NAMES = ("once", "twice", "hasty", "rare", "unknown")
QUEUES = ("a", "b", "c")
KEYS = ("k1", "k2")
#: Job functions that take up to this long count as short.
SHORT_FUNCTION_SECONDS = 6.0
COMMANDS = (
    "Claim",
    "Claim",
    "Report",
    "Report",
    "Turn",
    "Turn",
    "Release",
    "Heartbeat",
    "ReleaseUnknownLeases",
    "ExpireLeases",
    "SettleJobs",
    "ExpireDeadPumpLeases",
    "LoadDueSchedules",
    "EnqueueRuns",
)
#: The faults that can affect the statements of an atomic job's worker.
ATOMIC_FAULTS = (
    ("Begin", "before"),
    ("Commit", "after"),
    ("Commit", "after"),
    ("Commit", "late"),
    ("Commit", "late"),
    ("Commit", "before"),
    ("Commit", "slow"),
    ("Commit", "slow"),
    ("Commit", "crash"),
    ("Commit", "freeze"),
    ("Fence", "freeze"),
    ("Fence", "freeze"),
    ("Fence", "after"),
    ("Fence", "slow"),
    ("Fence", "crash"),
    ("Look", "before"),
    ("Look", "slow"),
)
#: All kinds of fault. Each plan draws which kinds it has, and how many of each.
FAULT_KINDS = (
    "crash",
    "isolate",
    "suspend",
    "round trip",
    "outage",
    "hints",
    "clock",
    "database clock",
    "slow body",
    "hold",
    "leave",
)
SEEDS_IN_CI = 20


def generate_plan(seed: int, *, level: str | None = None) -> Plan:
    """Return the plan of a seed."""
    rng = Random(seed)  # noqa: S311 - a simulation, not a secret
    level = level or rng.choice(("none", "healing", "healing", "healing", "permanent"))
    ends = rng.uniform(20, 70)
    lease = rng.choice((6.0, 12.0, 30.0))
    groups = _draw_groups(rng)
    nodes = [
        NodePlan(
            group=rng.choice(groups).name if number else groups[0].name,
            start=rng.choice((0.0, 0.0, rng.uniform(0, ends / 2))),
            tells_of_the_dead=rng.random() < 0.4,
        )
        for number in range(max(len(groups), rng.randint(1, 4)))
    ]
    # Every group needs a node, or its queues would not be served.
    for number, group in enumerate(groups):
        nodes[number] = NodePlan(
            group=group.name, tells_of_the_dead=nodes[number].tells_of_the_dead
        )
    # In half of the plans, job functions outlast their leases, which tests the fencing.
    longest = lease * rng.choice((0.2, 3.5))
    jobs = _draw_jobs(rng, ends=ends, longest=longest)
    schedules = _draw_schedules(rng)
    plan = Plan(
        seed=seed,
        level=level,
        lease=lease,
        heartbeat=lease / rng.choice((2.5, 3.0, 4.0)),
        grace=rng.choice((5.0, 20.0)),
        ends=ends,
        groups=groups,
        nodes=nodes,
        jobs=jobs,
        schedules=schedules,
        actions=[
            *_draw_actions(rng, jobs=jobs, schedules=schedules, nodes=len(nodes), ends=ends),
            *_draw_rate_actions(seed, ends=ends),
            *_draw_window_actions(seed, ends=ends),
        ],
    )
    faults = [] if level == "none" else _draw_faults(rng, plan)
    plan = _with_declared_limits(plan)
    # These use separate random streams, so that the rest of a seed's plan is unchanged.
    plan = with_observers_and_workflows(Random(-1 - seed), Plan(**{**vars(plan), "faults": faults}))  # noqa: S311 - as above
    plan = with_atomic(Random(f"atomic bodies of {seed}"), plan)  # noqa: S311 - as above
    plan = with_crashing_jobs(Random(f"deaths of {seed}"), plan)  # noqa: S311 - as above
    plan = with_checkpoints(Random(f"checkpoints of {seed}"), plan)  # noqa: S311 - as above
    return _with_features(with_deploys(with_released_job(plan)))


def _with_features(plan: Plan) -> Plan:
    seed = plan.seed
    if plan.roll("waiting") < 0.3:
        plan = replace(plan, waiting=18)
    if plan.roll("batches") < 0.3:
        plan = with_batches(Random(f"batches of {seed}"), plan)  # noqa: S311 - as above
    plan = with_hard_claims(Random(f"claims of {seed}"), plan)  # noqa: S311 - as above
    plan = with_shares(Random(f"shares of {seed}"), plan)  # noqa: S311 - as above
    if plan.roll("vendor") < 0.1:
        plan = with_vendor(Random(f"vendor of {seed}"), plan)  # noqa: S311 - as above
    if plan.roll("kept") < 0.25:
        plan = with_kept_limit(Random(f"kept limit of {seed}"), plan)  # noqa: S311 - as above
    if plan.roll("owners") < 0.25:
        plan = with_owners(Random(f"owners of {seed}"), plan)  # noqa: S311 - as above
    return plan


def with_checkpoints(rng: Random, plan: Plan) -> Plan:
    """Let the job functions of some job types save their position. Atomic ones cannot."""
    if rng.random() < 0.75:
        return plan
    names = [name for name in WIRE_NAMES if name != "unknown" and rng.random() < 0.7]
    return replace(plan, saving=[name for name in names if name not in plan.atomic])


def with_atomic(rng: Random, plan: Plan) -> Plan:
    """Make some job types atomic, and add faults and callbacks to some of their commits."""
    if rng.random() < 0.6:
        return plan
    atomic = [name for name in WIRE_NAMES if name != "unknown" and rng.random() < 0.6]
    if not atomic:
        return plan
    faults = list(plan.faults)
    for _ in range(0 if plan.level == "none" else rng.choice((0, 2, 4, 8))):
        what, how = rng.choice(ATOMIC_FAULTS)
        node, nth = rng.randrange(len(plan.nodes)), rng.choice((0, 0, 1, rng.randint(0, 8)))
        faults.append(Fault(kind="round trip", node=node, what=what, nth=nth, how=how))
    return replace(plan, atomic=atomic, faults=faults, callbacks=rng.choice((0.0, 0.3, 0.6)))


def with_observers_and_workflows(rng: Random, plan: Plan) -> Plan:
    """Add observers, and make some batches workflows that operators act on."""
    observed = [state.value for state in sorted(TERMINAL_JOB_STATES) if rng.random() < 0.6]
    batches = sorted({job.batch for job in plan.jobs})
    workflows = [batch for batch in batches if rng.random() < 0.5]
    if rng.random() < 0.5:
        observed = []
    if rng.random() < 0.5:
        workflows = []
    actions = list(plan.actions)
    for batch in workflows:
        begins = next(job.at for job in plan.jobs if job.batch == batch)
        for _ in range(rng.choice((0, 1, 1, 3))):
            operation = rng.choice(("cancel", "retry", "retry", "restart"))
            seconds = 8 if operation == "cancel" else 60
            at = round(begins + rng.uniform(0, seconds), 3)
            value = float(rng.random() < 0.5)
            actions.append(
                Action(at=at, kind=f"{operation} workflow", target=str(batch), value=value)
            )
    actions.sort(key=lambda action: action.at)
    changes = {"observed": observed, "workflows": workflows, "actions": actions}
    return Plan(**{**vars(plan), **changes})


def _draw_groups(rng: Random) -> list[Group]:
    served = rng.choice(([["a", "b", "c"]], [["a", "b"], ["c", "a"]], [["b", "c"], ["a"]]))
    groups = []
    for number, queues in enumerate(served):
        weighted = len(queues) > 1 and rng.random() < 0.5
        knows = [name for name in WIRE_NAMES if name != "unknown" and rng.random() < 0.93]
        poll = rng.choice((0.5, 1.0, 2.0))
        groups.append(
            Group(
                name=f"g{number}",
                queues=queues,
                weights={name: rng.randint(1, 5) for name in queues} if weighted else None,
                pool_size=rng.randint(1, 4),
                batch=rng.randint(1, 4),
                outcome_batch=rng.randint(1, 4),
                poll=poll,
                most_poll=rng.choice((None, poll * 8)),
                maintenance=rng.choice((1.0, 2.0, 5.0)),
                shutdown=rng.choice((1.0, 4.0, 10.0)),
                knows=knows,
            )
        )
    return groups


def _draw_jobs(rng: Random, *, ends: float, longest: float) -> list[JobPlan]:
    jobs: list[JobPlan] = []
    batches = rng.randint(1, 6 if longest > SHORT_FUNCTION_SECONDS else 9)
    has_dependencies, has_unique_keys = rng.random() < 0.5, rng.random() < 0.4
    for batch in range(batches):
        at = rng.choice((0.0, rng.uniform(0, ends * 0.6)))
        for _ in range(rng.randint(1, 5)):
            parents = _draw_parents(rng, jobs, at=at, batch=batch) if has_dependencies else []
            jobs.append(
                _draw_job(
                    rng,
                    at=at,
                    batch=batch,
                    parents=parents,
                    has_unique_keys=has_unique_keys,
                    longest=longest,
                )
            )
    return jobs


def _draw_parents(
    rng: Random, before: list[JobPlan], *, at: float, batch: int
) -> list[tuple[int, str]]:
    candidates = [n for n, job in enumerate(before) if job.at < at or job.batch == batch]
    if not candidates or rng.random() < 0.4:
        return []
    # Chains are as likely as fan-ins, so that cascades can grow long.
    picks = (
        candidates[-1:] if rng.random() < 0.5 else rng.sample(candidates, min(len(candidates), 2))
    )
    return [(n, rng.choice(("on_success", "on_success", "on_any"))) for n in picks]


def _draw_job(
    rng: Random,
    *,
    at: float,
    batch: int,
    parents: list[tuple[int, str]],
    has_unique_keys: bool,
    longest: float,
) -> JobPlan:
    return JobPlan(
        at=at,
        batch=batch,
        queue=rng.choice(QUEUES),
        wire_name=rng.choices(WIRE_NAMES, weights=(3, 6, 2, 2, 1))[0],
        priority=rng.choice((0, 0, 0, -10, 10)),
        delay=rng.choice((None, None, None, rng.uniform(0, 20))),
        deadline=rng.choice((None, None, None, None, rng.uniform(0, 30))),
        limit_key=rng.choice((None, join_keys(KEYS) if batch % 2 else None, *KEYS)),
        unique_key=rng.choice((None, *KEYS)) if has_unique_keys else None,
        if_duplicate=rng.choice(("allow_after_failure", "reject", "allow", "replace")),
        parents=parents,
        bodies=[
            _draw_behaviour(rng, longest=longest)
            for _ in range(_draw_run_count(rng, longest=longest))
        ],
    )


def _draw_run_count(rng: Random, *, longest: float) -> int:
    """Return how many runs of a job get a planned behaviour."""
    return rng.choice((1, 1, 2, 3) if longest > SHORT_FUNCTION_SECONDS else (0, 0, 1, 1, 2, 3))


def _draw_behaviour(rng: Random, *, longest: float) -> Behaviour:
    kind = rng.choices(
        (
            "return",
            "raise",
            "give up",
            "snooze",
            "cancel",
            "refuse",
            "arguments",
            "retry after",
            "undecodable",
        ),
        weights=(12, 9, 1, 2, 1, 1, 1, 1, 1),
    )[0]
    durations = (0.01, 0.3, rng.uniform(0.1, longest), rng.uniform(0.1, longest))
    seconds = rng.choice(
        durations[2:] if longest > SHORT_FUNCTION_SECONDS and rng.random() < 0.7 else durations
    )
    return (kind, round(seconds, 3), rng.random() < 0.6)


def _draw_schedules(rng: Random) -> list[SchedulePlan]:
    return [
        SchedulePlan(
            name=f"s{number}",
            every=rng.choice((2.0, 5.0, 13.0)),
            queue=rng.choice(QUEUES),
            wire_name=rng.choice(("twice", "rare")),
            no_overlap=rng.random() < 0.5,
            catch_up=(catch_up := rng.choice(("skip", "coalesce"))),
            is_saved=catch_up == "coalesce",
        )
        for number in range(rng.choice((0, 0, 0, 1, 2)))
    ]


def _draw_actions(
    rng: Random,
    *,
    jobs: list[JobPlan],
    schedules: list[SchedulePlan],
    nodes: int,
    ends: float,
) -> list[Action]:
    actions = []
    for schedule in schedules:
        steps = {0.3: "save", 0.6: "save", 0.7: "delete", 0.8: "save"} if schedule.is_saved else {}
        for part, operation in steps.items():
            at = round(part * ends, 3)
            actions.append(Action(at=at, kind=f"{operation} schedule", target=schedule.name))
        if rng.random() < 0.4:
            kind = rng.choice(("pause schedule", "resume schedule", "trigger"))
            at = round(rng.uniform(0, ends), 3)
            actions.append(Action(at=at, kind=kind, target=schedule.name))
    for _ in range(rng.choice((0, 0, 1, 2, 4, 8))):
        at = round(rng.uniform(0, ends), 3)
        kind = rng.choice(
            ("cancel", "cancel", "requeue", "run now", "pause", "queue limit", "key limit", "drain")
        )
        if kind in {"cancel", "requeue", "run now"}:
            number = rng.randrange(len(jobs))
            # Not long after the job came, when it runs or has just ended.
            at = round(jobs[number].at + rng.uniform(0, 40 if kind == "requeue" else 8), 3)
            actions.append(Action(at=at, kind=kind, target=str(number)))
        elif kind == "drain":
            actions.append(Action(at=at, kind=kind, target=str(rng.randrange(nodes))))
        else:
            names = KEYS if kind == "key limit" else QUEUES
            value = rng.choice((1.0, 1.0, 2.0)) if "limit" in kind else rng.uniform(1, 20)
            actions.append(Action(at=at, kind=kind, target=rng.choice(names), value=value))
    return sorted(actions, key=lambda action: action.at)


def _draw_rate_actions(seed: int, *, ends: float) -> list[Action]:
    """Draw rates from a separate stream, so that the rest of each seed's plan is unchanged."""
    rng = Random(f"rates of {seed}")  # noqa: S311 - as above
    actions = []
    for _ in range(rng.choice((0, 0, 0, 0, 0, 1, 1, 2))):
        kind, names = rng.choice((("queue rate", QUEUES), ("key rate", KEYS)))
        at, value = round(rng.uniform(0, ends / 2), 3), rng.choice((1.0, 2.0, 5.0))
        actions.append(Action(at=at, kind=kind, target=rng.choice(names), value=value))
    return actions


def _with_declared_limits(plan: Plan) -> Plan:
    """Let some runs have limits in code, which old and new nodes may declare differently."""
    rng = Random(f"declared limits of {plan.seed}")  # noqa: S311 - as above
    if rng.random() < 0.85:
        return plan
    keys = rng.sample((*KEYS, "k*", *map(queue_key, QUEUES)), 2)
    nodes = [
        replace(node, declares={key: rng.choice((1, 1, 2, 3)) for key in keys})
        for node in plan.nodes
    ]
    return replace(plan, nodes=nodes)


def _draw_window_actions(seed: int, *, ends: float) -> list[Action]:
    """Draw windows and limit patterns from a separate stream, for the same reason."""
    rng = Random(f"windows of {seed}")  # noqa: S311 - as above
    actions = []
    for _ in range(rng.choice((0, 0, 0, 0, 1, 1, 2))):
        at = round(rng.uniform(0, ends / 2), 3)
        if rng.random() < 0.6:
            actions.append(Action(at=at, kind="window", target=rng.choice(QUEUES)))
        else:
            value = rng.choice((1.0, 2.0))
            actions.append(Action(at=at, kind="pattern limit", target="k*", value=value))
    return actions


def _draw_faults(rng: Random, plan: Plan) -> list[Fault]:
    kinds = [kind for kind in FAULT_KINDS if rng.random() < 0.45]
    faults: list[Fault] = []
    for kind in kinds:
        counts = (3, 6, 12) if kind == "round trip" else (1, 1, 2, 4)
        faults += [_draw_fault(rng, kind, plan) for _ in range(rng.choice(counts))]
    return sorted(faults, key=lambda fault: fault.at)


def _draw_fault(rng: Random, kind: str, plan: Plan) -> Fault:
    node = rng.randrange(len(plan.nodes))
    # Most of the work is done early, and a fault needs work to do harm.
    at = round(rng.uniform(0, plan.ends * rng.choice((0.4, 1.0))), 3)
    lasts = round(rng.choice((rng.uniform(0.1, 3), rng.uniform(1, 2.5 * plan.lease))), 3)
    how = ""
    if kind == "hints":
        how = rng.choice(("lost", "doubled", "late"))
    elif kind in {"clock", "database clock"}:
        # Large enough to matter, and small enough for the run to finish quickly.
        lasts = rng.choice((-1, 1)) * rng.choice((0.4, 2.0, plan.lease, 4 * plan.lease))
    elif kind == "suspend":
        how = rng.choice(("clock goes on", "clock stops"))
    elif kind == "round trip":
        how = rng.choices(
            ("before", "after", "late", "slow", "between", "fatal"), weights=(4, 8, 8, 4, 4, 1)
        )[0]
        what = "Turn" if how == "between" else rng.choice(COMMANDS)
        return Fault(
            kind=kind, node=node, what=what, nth=rng.choice((0, 0, 1, rng.randint(0, 12))), how=how
        )
    elif kind in {"slow body", "hold"}:
        what = str(rng.randrange(len(plan.jobs)))
        at = round(plan.jobs[int(what)].at + rng.uniform(0, 10), 3)
        return Fault(kind=kind, what=what, nth=rng.randint(1, 3), at=at, lasts=lasts)
    if plan.level == "permanent" and kind in {"crash", "isolate", "outage"} and rng.random() < 0.5:
        lasts = -1.0  # it never heals
    return Fault(kind=kind, node=node, at=at, lasts=lasts, how=how)
