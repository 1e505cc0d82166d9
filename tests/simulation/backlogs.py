"""Adds what makes claims hard to a plan: blocked backlogs, tiny pages, and late commits.

Everything is drawn from a separate stream, so the rest of a seed's plan is unchanged.
"""

from copy import replace
from random import Random  # noqa: TID251 - the type of what is passed in

from backwave_django.core.limits.keys import join_keys
from tests.simulation.plans import Action, Fault, JobPlan, Plan

TUNINGS = {
    "small_page": (1, 2, 3, 8),
    "page": (1, 2, 5, 50),
    "lookahead": (1, 2, 256),
    "max_subqueues": (2, 3, 8, 1_000),
    "keys_always_measured": (0, 1, 8),
    "commit_margin": (0.0, 0.25, 5.0),
    "rescan_every": (0.0, 0.5, 3_600.0),
    "refresh_every": (2.0, 60.0, 3_600.0, 3_600.0),
}
#: A job gets a customer's or its own number in place of the pattern.
KEY_LISTS = (("k1",), ("c:*",), ("k1", "c:*"), ("k1", "k2", "c:*"), ("k2", "o:*"), ("o:*",))
RATES = ("1/second", "2/3 seconds", "1/5 seconds", "6/20 seconds")
#: Each rate is used up by the time of a change, and the short ones forget starts soon.
STRICT_RATES = ("1/second", "2/second", "2/3 seconds", "4/30 seconds")
FIRST_BATCH = 100


def with_hard_claims(rng: Random, plan: Plan) -> Plan:
    """Return the plan with some of the features of this module."""
    if rng.random() < 0.7:
        plan = replace(plan, tuning={name: rng.choice(each) for name, each in TUNINGS.items()})
    if rng.random() < 0.55:
        return plan
    backlog = _draw_backlog(rng, plan)
    numbers = range(len(plan.jobs), len(plan.jobs) + len(backlog))
    actions = [*_draw_limits(rng, plan), *_draw_interventions(rng, plan, numbers)]
    stops = rng.choice(("", "", "once", "after 2 jobs"))
    short_lived = [replace(plan.nodes[0], stops=stops)] if stops else []
    return replace(
        plan,
        jobs=[*plan.jobs, *backlog],
        actions=sorted([*plan.actions, *actions], key=lambda action: action.at),
        nodes=[*plan.nodes, *short_lived],
        faults=[*plan.faults, *_draw_permit_faults(rng, plan)],
        late_starts=rng.choice((0.0, 0.0, 0.3, 1.0)),
    )


def _draw_backlog(rng: Random, plan: Plan) -> list[JobPlan]:
    """Draw a backlog, and jobs that arrive beside it, some of them in slow transactions."""
    key_lists = rng.sample(KEY_LISTS, rng.randint(1, 3))
    priorities = rng.choice(((0,), (0,), (0, 0, 10), (-10, 0, 5, 10)))
    jobs = []
    for number in range(rng.randint(6, 24)):
        is_arrival = rng.random() < 0.35
        keys = rng.choice([*key_lists, ("free:*",), ()] if is_arrival else key_lists)
        keys = [key.replace("*", str(rng.randrange(4) if key == "c:*" else number)) for key in keys]
        jobs.append(
            JobPlan(
                at=round(rng.uniform(0, plan.ends / 2), 3) if is_arrival else 0.0,
                batch=FIRST_BATCH + number,
                wire_name=rng.choice(("twice", "twice", "rare")),
                priority=rng.choice(priorities),
                commit_takes=rng.choice((0.0, 0.1, 1.0, 40.0)) if is_arrival else 0.0,
                limit_key=join_keys(keys),
                bodies=[(rng.choice(("return",) * 5 + ("retry after",)), rng.random(), True)],
            )
        )
    return jobs


def _draw_limits(rng: Random, plan: Plan) -> list[Action]:
    """Draw limits that block the backlog, and that an operator changes and changes back."""
    actions = []
    for key in rng.sample(("k1", "k2", "c:*", "o:*"), rng.randint(1, 3)):
        times = [0.0, *sorted(round(rng.uniform(0, plan.ends / 2), 3) for _ in range(2))]
        kind = rng.choice(("stop", "number", "rate", "strict", "strict"))
        if kind in {"stop", "number"}:
            numbers = (0 if kind == "stop" else 1, rng.choice((0, 3)), rng.choice((1, 2)))
            actions += [
                Action(at=at, kind="key limit", target=key, value=number)
                for at, number in zip(times, numbers, strict=True)
            ]
            continue
        usual, other = rng.sample(STRICT_RATES if kind == "strict" else RATES, 2)
        suffix = " strict" if kind == "strict" else ""
        actions += [
            Action(at=at, kind="key rate", target=key, rate=rate + suffix)
            for at, rate in zip(times, (usual, other, usual), strict=True)
        ]
    return actions


def _draw_interventions(rng: Random, plan: Plan, numbers: range) -> list[Action]:
    actions = []
    for _ in range(rng.randint(0, 4)):
        at = round(rng.uniform(0, plan.ends / 2), 3)
        match rng.choice(("pause type", "pause type", "cancel", "move")):
            case "pause type":
                name = rng.choice(("twice", "rare"))
                actions.append(
                    Action(at=at, kind="pause type", target=name, value=rng.uniform(0.1, 20))
                )
                if rng.random() < 0.5:
                    actions.append(Action(at=at + rng.random(), kind="resume type", target=name))
            case kind:
                target = str(rng.choice(numbers))
                actions.append(Action(at=at, kind=kind, target=target, value=rng.choice((0, 7))))
    return actions


def _draw_permit_faults(rng: Random, plan: Plan) -> list[Fault]:
    return [
        Fault(
            kind="round trip",
            node=rng.randrange(len(plan.nodes)),
            what="RequestPermits",
            nth=rng.randrange(6),
            how=rng.choice(("before", "after", "late", "slow")),
        )
        for _ in range(0 if plan.level == "none" else rng.randint(0, 3))
    ]
