"""Claims skip the jobs of a paused type, park them, and restore them after the pause."""

from datetime import timedelta

import pytest
from django.db import connection

from backwave_django import models
from backwave_django.core.bounds import UNTIL_RESUMED
from backwave_django.core.housekeeping import Housekeeping
from backwave_django.models.queue import JobTypePause, ParkedJob
from backwave_django.store import default_store
from backwave_django.store.claim import parking, paused_types
from tests.support.builders import ACTOR, DAY, MINUTE, SECOND, T0, claim_request, new_job, succeeded
from tests.support.store.reads import Recorder, analyze_beside, visited

BROKEN = "shop.broken"
NOW = T0 + MINUTE
KINDS = {
    "plain": lambda _number: {},
    "one key": lambda _number: {"limit_key": "vendor"},
    "a key each": lambda number: {"limit_key": f"customer:{number}"},
    "a share each": lambda number: {"share": f"customer-{number}"},
}


@pytest.fixture
def small_batches(monkeypatch):
    monkeypatch.setattr(parking, "PARKING_BATCH_SIZE", 4)
    monkeypatch.setattr(paused_types, "PARKING_BATCH_SIZE", 4)


def enqueue(numbers, *, kind="plain", **fields):
    jobs = [
        new_job(n, due_at=T0 + timedelta(milliseconds=n), **KINDS[kind](n), **fields)
        for n in numbers
    ]
    default_store().enqueue(jobs)


def pause(*, until=None, now=T0):
    return default_store().pause_job_type(BROKEN, until=until, actor=ACTOR, now=now)


def resume(*, now=NOW):
    return default_store().resume_job_type(BROKEN, actor=ACTOR, now=now)


def drain(store, *, now=NOW):
    """Claim as a pump does, until an answer is short. Return the numbers of the jobs."""
    numbers = []
    for _ in range(500):
        answer = store.claim(claim_request(), now=now)
        numbers += [job.job_id.int for job in answer.jobs]
        if answer.exhausted:
            return numbers
    pytest.fail("the claims never came to an end")


def due_times():
    return {pk.int: due_at for pk, due_at in models.Job.objects.values_list("pk", "due_at")}


@pytest.mark.usefixtures("small_batches")
@pytest.mark.parametrize("kind", KINDS)
def test_paused_jobs_behind_a_page_of_other_jobs_do_not_start(store, kind):
    others = [*range(1, 7), *range(10, 14)]
    enqueue(others, kind=kind)
    enqueue(range(7, 10), kind=kind, wire_name=BROKEN)
    pause()
    assert sorted(drain(store)) == others


@pytest.mark.usefixtures("small_batches")
@pytest.mark.parametrize("kind", KINDS)
def test_other_types_run_during_the_pause_and_the_paused_one_after_it(store, kind):
    enqueue(range(1, 24), kind=kind, wire_name=BROKEN)
    enqueue(range(31, 45), kind=kind)
    before = due_times()
    pause()
    assert sorted(drain(store)) == list(range(31, 45))
    waiting = models.Job.objects.filter(wire_name=BROKEN).values_list("run", "spent", "due_at")
    assert set(waiting) == {(0, 0, UNTIL_RESUMED)}

    assert resume(now=NOW + DAY)
    started = [n for later in range(3) for n in drain(store, now=NOW + DAY + later * MINUTE)]
    assert sorted(started) == list(range(1, 24))
    assert due_times() == before
    assert not ParkedJob.objects.exists()
    assert JobTypePause.objects.get().is_finished


@pytest.mark.usefixtures("small_batches")
def test_resumed_jobs_start_in_their_old_order(store):
    default_store().enqueue(
        [new_job(n, due_at=T0 - n * SECOND, wire_name=BROKEN) for n in range(1, 12)]
    )
    pause()
    assert drain(store) == []
    resume()
    started = [n for later in range(1, 4) for n in drain(store, now=NOW + later * MINUTE)]
    assert started == list(range(11, 0, -1))


@pytest.mark.usefixtures("small_batches")
def test_resumed_job_with_a_higher_priority_starts_first(store):
    enqueue(range(1, 101), wire_name=BROKEN)
    enqueue([101], wire_name=BROKEN, priority=100)
    pause()
    assert drain(store) == []
    resume()
    assert store.claim(claim_request(), now=NOW + MINUTE).jobs[0].job_id.int == 101


def test_pump_on_the_fast_path_obeys_a_pause_at_its_next_claim(store):
    enqueue(range(1, 31), wire_name=BROKEN)
    enqueue([40])
    first = store.claim(claim_request(), now=NOW).jobs
    second = store.claim(claim_request(), now=NOW).jobs
    assert len(first) == len(second) == 10
    pause(now=NOW)
    _report, answer = store.report_and_claim(
        [succeeded(job) for job in second], claim_request(), now=NOW
    )
    assert [job.job_id.int for job in answer.jobs] == [40]


@pytest.mark.parametrize("kind", KINDS)
def test_job_that_is_enqueued_during_the_pause_does_not_start_before_it_is_parked(store, kind):
    enqueue([1], kind=kind)
    pause()
    assert drain(store) == [1]
    enqueue([2], kind=kind, wire_name=BROKEN)
    assert drain(store) == []
    assert drain(store, now=NOW + 2 * SECOND) == []
    assert due_times()[2] == UNTIL_RESUMED


def test_timed_pause_ends_by_itself(store):
    enqueue([1], wire_name=BROKEN)
    pause(until=T0 + DAY)
    assert drain(store) == []
    assert store.claim(claim_request(), now=NOW).next_due == T0 + DAY
    assert drain(store, now=T0 + DAY) == [1]
    assert not ParkedJob.objects.exists()


@pytest.mark.parametrize("limit_key", [None, "vendor"])
def test_extended_pause_parks_its_jobs_again_and_remembers_their_due_times(store, limit_key):
    enqueue([1], wire_name=BROKEN, limit_key=limit_key)
    before = due_times()
    pause(until=T0 + DAY)
    assert drain(store) == []
    assert not pause(until=T0 + 2 * MINUTE)
    assert pause()
    assert drain(store, now=T0 + 2 * DAY) == []
    assert due_times() == {1: UNTIL_RESUMED}
    resume(now=T0 + 3 * DAY)
    assert due_times() == before


def test_job_keeps_a_due_time_that_it_got_while_it_was_parked(store):
    enqueue([1, 2, 3], wire_name=BROKEN)
    before = due_times()
    pause()
    drain(store)
    first, second, _third = models.Job.objects.order_by("pk").values_list("pk", flat=True)
    models.Job.objects.filter(pk=first).update(due_at=T0 + DAY)
    models.Job.objects.filter(pk=second).delete()
    resume()
    assert due_times() == {1: T0 + DAY, 3: before[3]}
    assert not ParkedJob.objects.exists()


@pytest.mark.database("postgresql", "mysql")
def test_job_that_is_locked_during_the_resume_is_restored_later(store, open_store):
    enqueue([1, 2], wire_name=BROKEN)
    pause()
    drain(store)
    other = open_store()
    with other.executor.transaction():
        other.run_now([models.Job.objects.order_by("pk")[1].pk], actor=ACTOR, now=NOW)
        resume()
        assert drain(store, now=NOW + MINUTE) == [1]
    assert drain(store, now=NOW + 2 * MINUTE) == [2]
    assert JobTypePause.objects.get().is_finished


def test_finished_pause_costs_a_claim_no_statement(store):
    counts = []
    for number in (1, 2):
        enqueue([number])
        with Recorder(store) as recorder:
            assert drain(store, now=NOW + number * MINUTE) == [number]
        counts.append(len(recorder.kept))
        pause(now=NOW + number * MINUTE)
        resume(now=NOW + number * MINUTE)
    assert counts[0] == counts[1]


@pytest.mark.slow
@pytest.mark.database("postgresql")
@pytest.mark.parametrize("kind", ["plain", "a key each"])
def test_claim_reads_no_parked_job(store, kind):
    analyze_beside([])
    enqueue(range(1, 3_001), kind=kind, wire_name=BROKEN)
    pause()
    drain(store)
    with connection.cursor() as cursor:
        cursor.execute("VACUUM backwave_job")
    enqueue([4_000])
    with Recorder(store) as recorder:
        assert drain(store, now=NOW + MINUTE) == [4_000]
    assert max(visited(store, *each) for each in recorder.kept) < 10


@pytest.mark.usefixtures("small_batches")
@pytest.mark.parametrize("kind", KINDS)
def test_busy_pump_parks_and_restores_one_batch_in_each_turn(store, kind):
    def parked_after_claim(allowance):
        result = store.claim(claim_request(housekeeping=allowance), now=NOW)
        assert result.needs_housekeeping
        assert (result.housekeeping_took is None) == (allowance is Housekeeping.NONE)
        return ParkedJob.objects.count()

    turns = [Housekeeping.NONE, Housekeeping.BRIEF] * 2
    enqueue(range(1, 21), kind=kind, wire_name=BROKEN)
    pause()
    assert [*map(parked_after_claim, turns)] == [0, 4, 4, 8]
    drain(store)
    resume()
    assert [*map(parked_after_claim, turns)] == [16, 12, 12, 8]
