from itertools import pairwise
from unittest.mock import Mock
from uuid import UUID

import pytest

import backwave_django as backwave
from tests.release.docs.pages import Guide, assert_shows

GUIDE = Guide("write/retries-and-timeouts.md")


@pytest.fixture
def jobs(project, harness):
    harness.raises = False
    project.module("catalog", supplier=Mock())
    return project.run(GUIDE.block("def fetch_prices"))


def test_three_attempts_while_the_server_is_down(jobs, caplog):
    jobs.supplier.download.side_effect = ConnectionError("the server is down")
    job = jobs.fetch_prices.enqueue("tea.csv").wait(60)
    starts = [attempt.started_at for attempt in job.history().attempts]
    waits = [(later - earlier).total_seconds() for earlier, later in pairwise(starts)]
    assert (job.state, waits) == ("dead_lettered", pytest.approx([5, 15], rel=0.11))
    assert_shows(GUIDE.block("fetch_prices", "text"), caplog.text)


def test_default_backoff_has_the_delays_that_the_guide_lists():
    assert "10 s, 30 s, 90 s, 4.5 min, 13.5 min, 40 min and 55 min" in GUIDE.text
    policy = backwave.Retry()
    delays = [policy.delay(job_id=UUID(int=1), attempt=n) for n in range(1, policy.max_attempts)]
    seconds = [delay.total_seconds() for delay in delays]
    assert seconds == pytest.approx([10, 30, 90, 270, 810, 2400, 3300], rel=0.12)


@pytest.mark.parametrize("error", [FileNotFoundError, ValueError])
def test_other_errors_are_not_retried(jobs, error):
    jobs.supplier.download.side_effect = error
    job = jobs.fetch_prices.enqueue("tea.csv").wait(60)
    assert (job.state, len(job.history().attempts)) == ("dead_lettered", 1)


def test_job_with_its_own_process_is_declared_and_runs(project, jobs):
    project.run(GUIDE.block("def parse_price_list"))
    jobs.supplier.parse.return_value = ["tea", "cup"]
    assert (jobs.parse_price_list.own_process, jobs.parse_price_list.timeout_mode) == (True, "kill")
    assert jobs.parse_price_list.enqueue("prices.xls").wait(1).output == 2
