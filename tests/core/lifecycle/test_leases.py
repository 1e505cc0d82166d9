import pytest

from backwave_django.core.lifecycle.leases import can_run, is_pump_running
from tests.support.builders import MINUTE, SECOND, T0


@pytest.mark.parametrize(
    ("silent", "running"), [(0 * SECOND, True), (59 * SECOND, True), (MINUTE, False)]
)
def test_pump_runs_while_it_was_seen_within_its_lease(silent, running):
    now = T0 + silent
    assert is_pump_running(seen_at=T0, lease_duration=MINUTE, stopped_at=None, now=now) is running
    assert not is_pump_running(seen_at=T0, lease_duration=MINUTE, stopped_at=T0, now=now)


def test_pump_runs_versions_up_to_the_newest_that_it_knows():
    knows = {"shop.pay": 2}
    assert [can_run(knows, "shop.pay", version) for version in (1, 2, 3)] == [True, True, False]
    assert not can_run(knows, "shop.refund", 1)
