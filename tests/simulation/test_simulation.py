from copy import replace

import pytest

from tests.simulation import plans
from tests.simulation.__main__ import main
from tests.simulation.cluster.world import run_plan
from tests.simulation.mutations.driver import DRIVER, mutated
from tests.simulation.scenarios import SEEDS_IN_CI, generate_plan
from tests.simulation.shrinking import shrink
from tests.simulation.swarm import search_seeds

pytestmark = pytest.mark.slow

PLANS = sorted(plans.SAVED_PLANS.glob("*.json"))
BLOCK = SEEDS_IN_CI
FORGETFUL = DRIVER[0]
LATER = [pytest.param(block * BLOCK, marks=pytest.mark.long) for block in range(1, 8)]


@pytest.mark.parametrize("first", [0, *LATER])
def test_every_invariant_holds(first):
    broken = []
    search_seeds(
        range(first, first + BLOCK),
        failed=lambda one: broken.append(f"seed {one.plan.seed}: {one.violated} {one.detail}"),
    )
    assert broken == []


@pytest.mark.smoke
@pytest.mark.parametrize("path", PLANS, ids=lambda path: path.stem)
def test_plans_that_once_failed_hold(path):
    report = run_plan(plans.read_plan(path))
    assert (report.violated, report.detail) == ("", "")


def test_a_plan_is_the_same_run_every_time():
    plan = generate_plan(11, level="healing")
    assert run_plan(plan) == run_plan(plan)


def test_a_plan_file_is_the_same_plan():
    plan = generate_plan(11, level="healing")
    assert plans.parse_plan(plan.to_json()) == plan


def test_a_plan_without_its_faults_is_the_same_scenario():
    plan = generate_plan(11, level="healing")
    assert plan.faults
    assert replace(plan, faults=[]).jobs == plan.jobs
    assert run_plan(replace(plan, faults=[])).violated == ""


@pytest.mark.parametrize("level", ["none", "healing", "permanent"])
def test_every_level_can_be_asked_for(level):
    assert generate_plan(5, level=level).level == level


def test_faults_of_a_calm_run_are_none():
    assert generate_plan(5, level="none").faults == []


def test_shrinking_keeps_what_breaks(tmp_path):
    with mutated(FORGETFUL):
        plan = next(p for p in map(generate_plan, range(50)) if p.faults and run_plan(p).violated)
        smaller = shrink(plan)
        assert smaller.broke == run_plan(plan).violated == run_plan(smaller).violated
    assert len(smaller.faults) <= len(plan.faults)
    assert run_plan(smaller).violated == ""


def test_shrinking_a_plan_that_holds_changes_nothing():
    plan = generate_plan(0)
    assert shrink(plan) == plan


def test_the_commands_replay_and_shrink_a_plan_file(tmp_path, capsys):
    path = tmp_path / "plan.json"
    path.write_text(generate_plan(0).to_json())
    assert main(["replay", str(path)]) == 0
    with mutated(FORGETFUL):
        assert main(["replay", str(path)]) == 1
        assert main(["shrink", str(path)]) == 1
        assert main(["replay", str(path)]) == 1
    assert main(["shrink", str(path)]) == 0
    said = capsys.readouterr().out.splitlines()
    assert said[0] == "every invariant held"
    assert said[1].startswith("outcome-never-lost: at ")


def test_a_swarm_goes_on_after_a_failure_and_keeps_its_plan(tmp_path, capsys):
    with mutated(FORGETFUL):
        assert main(["swarm", "--seeds", "3", "--found", str(tmp_path)]) == 1
    assert "3 seeds" in capsys.readouterr().out
    assert "outcome-never-lost" in {plans.read_plan(path).broke for path in tmp_path.glob("*.json")}


def test_coverage_names_what_was_and_was_not_reached(capsys):
    assert main(["coverage", "--seeds", "2"]) == 0
    said = capsys.readouterr().out
    assert "scheduled -> leased        by Claim" in said
    assert "Never reached: " in said
