"""``runpumps`` answers as ``celery worker`` did on Redis, except where the guide says otherwise."""

import celery
import pytest

from tests.release.celery.comparison import sides
from tests.release.celery.comparison.differences import DIFFERENCES, find_unexplained_differences

GUIDE = sides.ROOT / "docs/reference/celery-bridge.md"
#: The long tier also runs the others, which each need a new process.
CASES = (
    *("*", "!end:*killed*", "!end:*_limit:*", "!end:terminated:*", "!end:*:own_process"),
    *("end:killed:own_process", "end:retry_killed_retry:retry_on_worker_lost"),
    *("end:soft_limit:own_request", "end:hard_limit:no_ack_on_failure", "end:terminated:acks_late"),
)


@pytest.mark.database("sqlite")
@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    "cases", [CASES, pytest.param(("*",), marks=pytest.mark.long)], ids=["most", "all"]
)
def test_a_pump_answers_as_a_worker_on_redis(tmp_path, cases):
    assert celery.VERSION[:2] == (5, 7), "run: python -m tests.release.celery.comparison record"
    ours = sides.run_side("backwave://", tmp_path, cases)
    assert find_unexplained_differences(sides.read_recorded_results(), ours) == []
    assert {"end:killed:own_process", "end:success:default", "call:00"} <= ours.keys()


@pytest.mark.long
@pytest.mark.database("sqlite")
@pytest.mark.timeout(900)
def test_a_pump_answers_as_a_worker_with_sentry_opentelemetry_and_structlog(tmp_path):
    ours = sides.run_side("backwave://", tmp_path, is_instrumented=True)
    assert (
        find_unexplained_differences(sides.read_recorded_results(is_instrumented=True), ours) == []
    )
    assert "sentry Jam" in ours["end:exception:default"]


def test_each_accepted_difference_is_in_the_guide():
    guide = " ".join(GUIDE.read_text().split())
    assert [each.guide for each in DIFFERENCES if each.guide not in guide] == []
