"""Attempts that fail or run out of time, alone and a thousand at once."""

from datetime import timedelta
from functools import partial

import pytest
from django.contrib.auth.models import User
from django.urls import reverse

from backwave_django import operations
from backwave_django.models import Job, Outcome
from backwave_django.monitor import database_clock
from tests.release.processes.app import jobs as field_jobs
from tests.release.processes.faults import jobs
from tests.release.processes.faults.seeding import ACTOR
from tests.support.waiting import until

WAVE = 1_000
#: By how much a pump may misjudge the database's clock.
CLOCKS_DIFFER = timedelta(seconds=0.5)


def outcomes(handle):
    return list(Outcome.objects.filter(job_id=handle.id).order_by("id"))


def has_ended(handle, *, times):
    return len(outcomes(handle)) == times


@pytest.mark.parametrize(("job_type", "attempts"), [(jobs.hang, 1), (jobs.hang_thrice, 3)])
@pytest.mark.long
def test_a_time_out_is_final_after_the_last_attempt(
    runner, ledger, assert_healthy, job_type, attempts
):
    process = runner.start_pump_and_wait()
    handle = job_type.enqueue()
    until(lambda: handle.refresh().state == "dead_lettered")
    assert_healthy()
    process.kill()  # its bodies hang for ever
    assert Job.objects.get(pk=handle.id).cause == "timed_out"
    assert [each.kind for each in outcomes(handle)] == ["timed_out"] * attempts
    starts = [entry.attempt for entry in ledger.of("start") if entry.job_id == handle.id]
    assert starts == list(range(1, attempts + 1))


@pytest.mark.long
def test_a_restart_neither_shortens_a_wait_nor_begins_it_again(
    runner, ledger, assert_healthy, client
):
    client.force_login(User.objects.create_superuser("ada"))
    handle = jobs.fail_always.enqueue()
    process = runner.start_pump_and_wait()
    dues, seen = [], []
    for attempt in range(1, 4):
        until(partial(has_ended, handle, times=attempt))
        due_at = Job.objects.get(pk=handle.id).due_at
        seen.append(database_clock())
        page = client.get(reverse("admin:backwave_job_change", args=[handle.id]))
        assert f'Next attempt: <time datetime="{due_at.isoformat()}"' in page.content.decode()
        if attempt == 2:
            process.kill()
        else:
            assert runner.stop(process) == [0]
        process = runner.start_pump_and_wait()
        job = Job.objects.get(pk=handle.id)
        assert (job.state, job.due_at) == ("scheduled", due_at)
        operations.resume("default", actor=ACTOR, now=database_clock())
        dues.append(due_at)
    until(lambda: handle.refresh().state == "dead_lettered")
    assert_healthy()
    assert runner.stop(process) == [0]
    ended = outcomes(handle)
    assert [each.kind for each in ended] == ["failed"] * 4
    for number, (before, after, due_at) in enumerate(zip(ended, ended[1:], dues, strict=False)):
        wait = jobs.GROWING_BACKOFF.delay(job_id=handle.id, attempt=number + 1)
        assert 0.9 <= wait / timedelta(seconds=1.5 * 1.5**number) <= 1.1
        # The wait begins when the pump hears of the failure.
        assert before.started_at <= due_at - wait <= seen[number] + CLOCKS_DIFFER
        assert before.next_due_at == due_at <= after.started_at
    assert [entry.attempt for entry in ledger.of("start") if entry.job_id == handle.id] == [
        *range(1, 5)
    ]


@pytest.mark.long
def test_a_thousand_failures_come_back_spread_out_and_hold_up_no_other_queue(
    runner, ledger, assert_healthy
):
    jobs.fail_together.enqueue_many([(str(runner.gate),)] * WAVE)
    # The wave comes first in its order, and has all of its slots but one.
    process = runner.start_pump_and_wait(QUEUES=["default", "other"], POOL_SIZE=4)
    until(lambda: Job.objects.filter(state="scheduled", spent=1).count() == WAVE, seconds=90)
    operations.set_limit("queue:default", number=3, actor=ACTOR, now=database_clock())
    failures = Outcome.objects.filter(kind="failed")
    waits = [jobs.JITTERED_RETRY.delay(job_id=each.job_id, attempt=1) for each in failures]
    for each, wait in zip(failures, waits, strict=True):
        assert abs(each.next_due_at - wait - each.finished_at) < timedelta(seconds=5)
    minutes = [wait / timedelta(minutes=1) for wait in waits]
    assert len(minutes) == WAVE
    assert 8 <= min(minutes) <= max(minutes) <= 12
    in_each = [sum(low <= wait < low + 1 for wait in minutes) for low in range(8, 12)]
    assert min(in_each) > WAVE / 8, "an even share in all parts of the span"
    ids = list(Job.objects.filter(wire_name="ground.fail_together").values_list("id", flat=True))
    operations.run_now(ids, actor=ACTOR, now=database_clock())
    until(lambda: len(ledger.of("start")) == 3, what="the wave is there")
    others = [field_jobs.noop.options(queue="other").enqueue() for _ in range(5)]
    until(lambda: all(handle.refresh().state == "succeeded" for handle in others))
    assert ledger.of("finish") == [], "nothing of the wave has gone by"
    assert Job.objects.filter(state="scheduled", due_at__lte=database_clock()).count() == WAVE - 3
    operations.set_limit("queue:default", number=None, actor=ACTOR, now=database_clock())
    runner.open_gate()
    until(lambda: not Job.objects.exclude(state="succeeded").exists(), seconds=90)
    assert_healthy()
    assert runner.stop(process) == [0]
