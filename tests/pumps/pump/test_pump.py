import threading
from datetime import timedelta

import pytest
from django.contrib.auth.models import Group
from django.db import connection, transaction

import backwave_django as backwave
from backwave_django.core.groups import PumpStopConditions
from backwave_django.models import Job, Lease, Outcome, Pump
from backwave_django.monitor import database_clock
from backwave_django.pumps.node.shutdown import EXIT_DRAINED, EXIT_JOBS_ABANDONED
from backwave_django.pumps.pump import load
from tests.support.pumps.attempts import temporary_job_type
from tests.support.pumps.notes import note
from tests.support.pumps.running import RunningNode
from tests.support.pumps.shared_state import BEGUN, GO
from tests.support.pumps.shared_state import SEEN as RAN
from tests.support.timeouts import has_timed_out
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True)

DRAIN = PumpStopConditions(when_idle=True)
ONCE = backwave.Retry(max_attempts=1)
AT_ONCE = backwave.Retry(max_attempts=3, initial=timedelta(0), maximum=timedelta(0), jitter=0)


@backwave.job("pump.query")
def query() -> int:
    return Group.objects.count()


@backwave.job("pump.block", retry=AT_ONCE)
def block(ctx: backwave.JobContext = backwave.context()) -> int:
    BEGUN.set()
    GO.wait(60)
    return ctx.attempt


@backwave.job("pump.fail", retry=AT_ONCE)
def fail() -> None:
    raise ValueError("again")


@backwave.job("pump.polite", retry=AT_ONCE)
def polite(ctx: backwave.JobContext = backwave.context()) -> str:
    BEGUN.set()
    for _ in range(100):
        ctx.wait(timedelta(seconds=60))
    RAN.append("done")
    return "waited"


@backwave.job("pump.hang", timeout=timedelta(seconds=0.2), retry=ONCE)
def hang() -> None:
    GO.wait(60)


@backwave.job("pump.progress")
def progress(ctx: backwave.JobContext = backwave.context()) -> None:
    ctx.progress(3, 10, "packing")
    BEGUN.set()
    GO.wait(60)


@backwave.job("pump.careful", retry=AT_ONCE)
def careful(ctx: backwave.JobContext = backwave.context()) -> None:
    RAN.append(ctx)
    GO.wait(60)


def state(handle: backwave.JobHandle) -> str:
    return Job.objects.values_list("state", flat=True).get(pk=handle.id)


def test_everything_that_is_due_runs_once():
    handles = note.enqueue_many([(number,) for number in range(100)])
    with RunningNode(stop=DRAIN) as running:
        assert running.join() == EXIT_DRAINED
    assert sorted(RAN) == list(range(100))
    assert {state(handle) for handle in handles} == {"succeeded"}
    assert not Lease.objects.exists()


def test_healthy_pump_that_renews_leases_between_reports_warns_of_nothing(caplog):
    note.enqueue_many([(number,) for number in range(500)])
    with RunningNode(stop=DRAIN, HEARTBEAT_INTERVAL=0.02) as running:
        assert running.join() == EXIT_DRAINED
    assert [r.getMessage() for r in caplog.records if r.levelname != "INFO"] == []


@pytest.fixture
def _all_short(monkeypatch):
    """Each job type counts as short from its first attempt on, however slow this machine is."""
    monkeypatch.setattr(load, "_SINGLE_THREAD_JOB_MAX_SECONDS", 600.0)
    monkeypatch.setattr(load, "_SAMPLE_WINDOW_SECONDS", 0.0)


@pytest.mark.usefixtures("_all_short")
@pytest.mark.parametrize("before", [0, 60])
def test_jobs_claimed_with_a_blocking_job_run_meanwhile(before):
    """The ends of brisk bodies are waited for, and nothing tells that the next one is brisk."""
    note.enqueue_many([(number,) for number in range(before)])
    with RunningNode(POLL_INTERVAL=30):
        until(lambda: len(RAN) == before)
        with transaction.atomic():
            blocked = [block.options(priority=50).enqueue() for _ in range(2)]
            note.enqueue_many([(number,) for number in range(3)])
        until(lambda: len(RAN) == before + 3)
        # A claim that was under way at the commit may have seen only the lower priority.
        until(lambda: {state(each) for each in blocked} == {"leased"})
        GO.set()


def test_outputs_are_kept():
    handle = note.enqueue({"a": 1})
    with RunningNode(stop=DRAIN) as running:
        running.join()
    assert handle.refresh().output == {"a": 1}


def test_a_failing_job_is_tried_again_and_then_dead_lettered():
    handle = fail.enqueue()
    with RunningNode(stop=DRAIN) as running:
        assert running.join() == EXIT_DRAINED
    assert state(handle) == "dead_lettered"
    outcomes = Outcome.objects.filter(job_id=handle.id)
    assert [outcome.kind for outcome in outcomes.order_by("run")] == ["failed"] * 3
    assert outcomes[0].message == "again"


def test_once_ends_after_one_claim():
    note.enqueue_many([(number,) for number in range(10)])
    with RunningNode(stop=PumpStopConditions(once=True)) as running:
        assert running.join() == EXIT_DRAINED
    assert len(RAN) == 4


def test_max_jobs_ends_after_so_many_attempts():
    note.enqueue_many([(number,) for number in range(10)])
    with RunningNode(stop=PumpStopConditions(max_jobs=6)) as running:
        assert running.join() == EXIT_DRAINED
    assert len(RAN) == 6


def test_a_job_enqueued_while_pumps_idle_is_hinted_to_them():
    # The next poll is far away: only the hint can bring it forward.
    with RunningNode(POLL_INTERVAL=600) as running:
        until(Pump.objects.exists, what="the pump registers")
        until(lambda: all(pump.health_tracker.is_healthy() for pump in running.node.pumps))
        note.enqueue("hinted")
        until(lambda: RAN == ["hinted"])


def test_drain_waits_for_running_jobs():
    handle = block.enqueue()
    with RunningNode() as running:
        BEGUN.wait(30)
        running.node.drain()
        until(lambda: all(pump.driver and pump.driver.draining for pump in running.node.pumps))
        note.enqueue("too late")
        GO.set()
        assert running.join() == EXIT_DRAINED
    assert state(handle) == "succeeded"
    assert RAN == []


def test_a_waiting_job_function_is_released_when_the_pump_shuts_down():
    handle = polite.enqueue()
    due_at = Job.objects.get(pk=handle.id).due_at
    with RunningNode() as running:
        BEGUN.wait(30)
        running.node.drain()
        assert running.join() == EXIT_DRAINED
    job = Job.objects.get(pk=handle.id)
    assert (job.state, job.spent, job.run, job.due_at) == ("scheduled", 0, 1, due_at)
    assert RAN == []


def test_job_that_outlives_the_grace_is_released_without_using_an_attempt():
    handle = block.enqueue()
    with RunningNode(SHUTDOWN_TIMEOUT=0.5) as running:
        BEGUN.wait(30)
        running.node.drain()
        assert running.join() == EXIT_JOBS_ABANDONED
    job = Job.objects.get(pk=handle.id)
    assert (job.state, job.spent, job.run) == ("scheduled", 0, 1)
    GO.set()
    with RunningNode(stop=DRAIN) as running:
        assert running.join() == EXIT_DRAINED
    assert handle.refresh().output == 1


def test_a_job_without_a_timeout_has_that_of_the_settings():
    slow, quick = block.enqueue(), hang.enqueue()
    with RunningNode(TIMEOUT=0.4):
        until(lambda: has_timed_out(slow) and has_timed_out(quick))
        GO.set()
    (outcome,) = Outcome.objects.filter(job_id=quick.id)
    assert "0.2" in (outcome.message or "")


@pytest.mark.long
def test_a_time_out_is_final_and_its_slot_is_usable_again():
    handles = [hang.enqueue() for _ in range(4)]
    with RunningNode(POOL_SIZE=4):
        until(lambda: all(map(has_timed_out, handles)))
        note.enqueue_many([(number,) for number in range(20)])
        until(lambda: sorted(RAN) == list(range(20)), what="new workers take the slots over")
        GO.set()
    assert {Job.objects.get(pk=handle.id).cause for handle in handles} == {"timed_out"}


def test_cancelling_a_running_job_reaches_its_job_function():
    handle = polite.enqueue()
    with RunningNode():
        BEGUN.wait(30)
        handle.cancel(actor="test")
        until(lambda: state(handle) == "cancelled")
    assert RAN == []


def test_progress_can_be_read_while_the_job_runs():
    handle = progress.enqueue()
    assert handle.progress is None
    with RunningNode(HEARTBEAT_INTERVAL=0.1):
        BEGUN.wait(30)
        seen = until(lambda: handle.refresh().progress)
        GO.set()
    assert (seen, handle.refresh().progress) == ((3, 10, "packing"), seen)


def test_a_body_knows_whether_its_lease_lasts():
    careful.enqueue()
    with RunningNode(LEASE_DURATION=600, HEARTBEAT_INTERVAL=0.1):
        (ctx,) = until(lambda: RAN)
        renewed = Lease.objects.get().expires_at + timedelta(seconds=1)
        until(lambda: database_clock() + ctx.lease_left > renewed, what="heartbeats renew it")
        assert ctx.lease_left < timedelta(seconds=601)
        Lease.objects.all().delete()
        until(lambda: ctx.lease_left == timedelta(0))
        GO.set()


def test_pumps_register_and_retire():
    with RunningNode(PUMPS=2) as running:
        until(lambda: Pump.objects.filter(health="healthy").count() == 2)
    assert running.code == EXIT_DRAINED
    assert set(Pump.objects.values_list("health", flat=True)) == {"stopped"}


def test_stopped_pump_has_counted_the_jobs_since_its_last_heartbeat():
    note.enqueue_many([(number,) for number in range(137)])
    fail.enqueue()
    with RunningNode(stop=DRAIN) as running:
        running.join()
    failures = Outcome.objects.filter(kind="failed").count()
    assert list(Pump.objects.values_list("succeeded", "failed", "executing")) == [
        (137, failures, 0)
    ]


@pytest.mark.database("postgresql")
def test_no_session_is_left_when_a_node_has_ended():
    query.enqueue_many([()] * 10)
    began = database_clock()
    with RunningNode(stop=DRAIN, PUMPS=2) as running:
        running.join()

    def sessions():
        with connection.cursor() as cursor:
            cursor.execute(
                "SELECT 1 FROM pg_stat_activity WHERE backend_type = 'client backend' "
                "AND datname = current_database() AND pid <> pg_backend_pid() "
                "AND backend_start >= %s",
                [began],
            )
            return cursor.fetchall()

    until(lambda: not sessions(), what="the node's sessions have ended")


def test_a_halted_pump_starts_again_and_works_once_its_database_is_right():
    def rename(old, new):
        with connection.cursor() as cursor:
            cursor.execute(f"ALTER TABLE {old} RENAME TO {new}")

    with RunningNode() as running:
        until(lambda: all(pump.health_tracker.is_healthy() for pump in running.node.pumps))
        rename("backwave_lease", "elsewhere")
        try:
            until(lambda: Pump.objects.filter(health="halted").exists())
        finally:
            rename("elsewhere", "backwave_lease")
        handle = note.enqueue(1)
        until(lambda: handle.refresh().state == "succeeded")
    assert running.code == EXIT_DRAINED


@pytest.mark.usefixtures("_all_short")
def test_held_back_job_is_timed_out():
    hangs = []
    with temporary_job_type(lambda: hangs and GO.wait(60)) as job, RunningNode():
        assert job.enqueue().wait(60).state == "succeeded"
        hangs.append(True)
        handle = job.options(max_attempts=1, timeout=0.2).enqueue()
        until(lambda: has_timed_out(handle))
        hangs.clear()
        GO.set()
    assert [each.kind for each in handle.history().attempts] == ["timed_out"]


@pytest.mark.usefixtures("_all_short")
def test_short_jobs_that_suddenly_wait_for_each_other_all_get_a_worker():
    together = threading.Barrier(4)
    with temporary_job_type(lambda: together.wait(30)) as job, RunningNode(POLL_INTERVAL=5):
        for _ in range(3):  # from the second round on, the workers are asleep
            handles = job.options(max_attempts=1).enqueue_many([()] * 4)
            assert {handle.wait(60).state for handle in handles} == {"succeeded"}


@backwave.job("pump.hang_once", at_most_once=True)
def hang_once() -> None:
    BEGUN.set()
    GO.wait(60)


@pytest.mark.usefixtures("_timeout_once_begun")
def test_shutdown_does_not_promise_that_a_job_runs_again_after_its_last_timeout(caplog):
    handle = block.enqueue()
    Job.objects.update(own_attempts=1, own_timeout_seconds=0.1)
    with RunningNode(SHUTDOWN_TIMEOUT=0.1):
        until(lambda: has_timed_out(handle))
    assert handle.refresh().state == "dead_lettered"
    assert "without the results of 1 job; they had timed out" in caplog.text
    assert "run again" not in caplog.text


def test_shutdown_does_not_promise_that_an_at_most_once_job_runs_again(caplog):
    handle = hang_once.enqueue()
    with RunningNode(SHUTDOWN_TIMEOUT=0.1):
        until(BEGUN.is_set)
    assert handle.refresh().state == "dead_lettered"
    assert f"were dead-lettered: pump.hang_once {handle.id}" in caplog.text
    assert "run again" not in caplog.text
