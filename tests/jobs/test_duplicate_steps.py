"""A workflow keeps its order, whichever of its steps are duplicates."""

from random import Random  # noqa: TID251 - Each test has its seed.

import pytest

import backwave_django as backwave
from backwave_django.testing import Harness
from tests.support.scale import SCALE
from tests.support.variants import long_except

pytestmark = pytest.mark.django_db

COUNT = 60 * SCALE
ran = []


@backwave.job("duplicates.step")
def step(name, *, fails=False, ctx=backwave.context()):
    ran.append(name)
    if fails:
        raise backwave.GiveUp("planned")
    return {"name": name, "parents": [str(parent.id) for parent in ctx.parents]}


@backwave.job("duplicates.ship")
def ship(ctx=backwave.context()):
    return [ctx.output_of("validate")["name"], [parent.output["name"] for parent in ctx.parents]]


@pytest.fixture
def harness():
    ran.clear()
    with Harness() as opened:
        yield opened


def order(*, fails):
    account = step.options(unique="account", if_duplicate="allow_after_failure")
    account.enqueue("first order")
    with backwave.workflow("order") as flow:
        valid = flow.add(step.options(priority=-9).s("validate", fails=fails), name="validate")
        shipped = flow.add(ship.s(), after=flow.add(account.s("again"), after=valid), name="ship")
    return flow.handle, shipped


def test_nothing_ships_after_a_failed_validation(harness):
    _flow, shipped = order(fails=True)
    harness.run_until_idle()
    assert (shipped.refresh().state, shipped.cause) == ("cancelled", "parent")


def test_inherited_parent_is_an_ancestor_but_no_parent_also_after_a_restart(harness):
    flow, shipped = order(fails=False)
    assert shipped.wait(1).output == ["validate", ["first order"]]
    copy = backwave.WorkflowHandle(flow.restart(actor="test").restarted_as)
    assert copy.steps["ship"].wait(1).output == ["validate", ["first order"]]


def test_later_step_does_not_replace_one_that_it_waits_for(harness):
    sync = step.options(unique="sync", if_duplicate="replace")
    backwave.chain(sync.s("before"), step.s("work"), sync.s("after"), step.s("report")).enqueue()
    harness.run_until_idle()
    assert ran == ["before", "work", "report"]


def draw_workflow(random):
    steps = [
        {
            "key": random.choice([None, None, "a", "b", "c"]),
            "policy": random.choice(["allow_after_failure", "reject", "allow", "replace"]),
            "after": random.choice([{1}, {1}, {2}, {1, 2}, {1, 3}]),
            "mode": random.choice(["on_success", "on_success", "on_any"]),
            "fails": random.random() < 0.2,
        }
        for _ in range(random.randint(3, 7))
    ]
    states = ["waits", "ended", "ended", "failed"]
    return steps, {key: random.choice(states) for key in random.sample("abc", random.randint(1, 3))}


@pytest.mark.parametrize("seed", long_except(range(COUNT), *range(COUNT // 3)))
@pytest.mark.slow
def test_no_step_starts_before_those_that_it_comes_after(seed):
    steps, holders = draw_workflow(Random(seed))  # noqa: S311 - no secret
    ran.clear()
    with Harness() as harness:
        for key, state in sorted(holders.items(), key=lambda pair: pair[1]):
            step.options(
                unique=key, if_duplicate="allow_after_failure", priority=50 - 100 * (key == "a")
            ).enqueue(key, fails=state == "failed")
            if state != "waits":
                harness.run_until_idle()
        parents = [
            [n - back for back in sorted(s["after"]) if back <= n] for n, s in enumerate(steps)
        ]
        handles = []
        with backwave.workflow("generated") as flow:
            for number, each in enumerate(steps):
                key = {"unique": each["key"], "if_duplicate": each["key"] and each["policy"]}
                # Later steps overtake earlier ones wherever they can.
                call = step.options(priority=number, **key).s(number, fails=each["fails"])
                after = [handles[parent] for parent in parents[number]]
                handles.append(flow.add(call, after=after, after_mode=each["mode"]))
        harness.run_until_idle()
        check_order(steps, parents, [handle.refresh() for handle in handles])


def check_order(steps, parents, handles):
    names = [handle.history().arguments["name"] for handle in handles]
    needed = []
    for number, handle in enumerate(handles):
        direct = parents[number] if steps[number]["mode"] == "on_success" else []
        needed.append({*direct, *(each for parent in direct for each in needed[parent])})
        if not handle.created or handle.cause == "superseded":
            continue
        may_run = all(handles[each].state == "succeeded" for each in needed[number])
        assert (number in ran) == may_run
        for each in {*needed[number], *parents[number]} if may_run else ():
            assert names[each] not in ran[ran.index(number) :]
            assert handles[each].cause != "superseded"
        if handle.state == "succeeded":
            named = dict.fromkeys(str(handles[each].id) for each in parents[number])
            assert handle.output["parents"] == list(named)
