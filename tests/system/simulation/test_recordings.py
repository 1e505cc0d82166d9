"""Whatever a driver goes through, its recording leads to the same decisions."""

import json
from pathlib import Path

import pytest

from backwave_django.core.driver.driver import Driver
from backwave_django.core.driver.recorder import FlightRecorder
from tests.support.core.drivers import new_driver
from tests.system.simulation.__main__ import main
from tests.system.simulation.cluster.world import run_plan
from tests.system.simulation.recording_versions import find_commit
from tests.system.simulation.recordings import is_readable, replay
from tests.system.simulation.scenarios import generate_plan


@pytest.mark.parametrize(
    "seeds", [range(3), pytest.param(range(3, 30), marks=pytest.mark.cost("long"))]
)
def test_recordings_of_simulated_pumps_are_replayed(seeds, monkeypatch):
    recorders = []

    class Recorded:
        def __init__(self, config, *, now):
            self.driver = Driver(config, now=now)
            recorders.append(FlightRecorder(self.driver))
            self.step = recorders[-1].step

        def __getattr__(self, name):
            return getattr(self.driver, name)

    monkeypatch.setattr("tests.system.simulation.cluster.nodes.Driver", Recorded)
    assert not any(run_plan(generate_plan(seed)).violated for seed in seeds)
    steps = [s for each in recorders for s in replay(json.loads(json.dumps(each.recording())))]
    assert len(steps) > 100
    assert [step for step in steps if not step.is_same][:1] == []


def test_recording_that_lacks_a_newer_field_needs_its_own_version():
    driver = new_driver()
    assert is_readable(FlightRecorder(driver).recording())
    del driver._held.withheld
    assert not is_readable(FlightRecorder(driver).recording())


def test_recording_of_an_earlier_release_is_replayed(capfd, need_program):
    need_program("git")
    if find_commit("1.0.0") is None:
        pytest.skip("this copy has no git history")
    assert main(["replay", str(Path(__file__).with_name("recorded") / "b88c478.json.gz")]) == 0
    assert "decisions as recorded; halted by: AssertionError" in capfd.readouterr().out
