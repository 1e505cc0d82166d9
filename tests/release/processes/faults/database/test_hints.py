"""Wake-up hints that get lost, and large things to hint at."""

from functools import partial

import pytest
from django.db import transaction

from backwave_django.core.bounds import MAX_QUEUE_CHARS
from backwave_django.models import Job
from tests.release.processes.app import jobs as field_jobs
from tests.release.processes.app.ledger import Ledger
from tests.release.processes.faults import jobs
from tests.release.processes.faults.servers import LISTENER_SESSIONS, RepeatingThread, kill_sessions
from tests.support.waiting import until

#: So that only a hint can be what woke a pump.
HINTED = {"POLL_INTERVAL": 600, "LEASE_DURATION": 60, "HEARTBEAT_INTERVAL": 19}


def _started(ledger: Ledger, count: int) -> bool:
    return len(ledger.of("start")) == count


@pytest.mark.smoke
@pytest.mark.database("postgresql")
def test_jobs_are_hinted_at_again_soon_after_a_cut_and_polled_for_meanwhile(
    runner, ledger, assert_healthy
):
    process = runner.start_pump_and_wait()
    field_jobs.noop.enqueue()  # The cuts must not last for as long as a pool takes to start.
    until(partial(_started, ledger, 1))
    with RepeatingThread(lambda: kill_sessions(LISTENER_SESSIONS), every_seconds=0.05):
        # Nobody listens for longer than a moment: polls find everything.
        until(lambda: "lost the connection for wake-up notifications" in process.log)
        for number in range(2, 5):
            field_jobs.noop.enqueue()
            until(partial(_started, ledger, number))
    until(lambda: "listening for wake-up notifications again" in process.log, seconds=20)
    assert_healthy()
    assert runner.stop(process) == [0]
    assert process.log.count("lost the connection for wake-up notifications") <= 4


@pytest.mark.long
@pytest.mark.database("postgresql", "sqlite")
def test_whatever_is_enqueued_wakes_a_pump(runner, ledger, assert_healthy):
    longest = "q" * MAX_QUEUE_CHARS
    process = runner.start_pump_and_wait(QUEUES=["default", longest], **HINTED)
    large = jobs.say.enqueue("x" * 1_000_000)
    until(lambda: large.refresh().state == "succeeded")
    wide = jobs.say.enqueue("é" * 7_999)
    until(lambda: wide.refresh().state == "succeeded")
    named = field_jobs.noop.options(queue=longest).enqueue()
    until(lambda: named.refresh().state == "succeeded")
    with transaction.atomic():
        jobs.short.enqueue_many([(0,)] * 2_000)
    until(lambda: Job.objects.filter(state="succeeded").count() == 2_003, seconds=60)
    assert_healthy()
    assert runner.stop(process) == [0]
