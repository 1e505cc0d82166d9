"""Runs that use no attempt are bounded, and a job that never began uses none."""

from contextlib import closing
from datetime import timedelta

import pytest
from django.contrib.auth.models import Group
from django.db import connection, transaction

import backwave_django as backwave
from backwave_django.models import Checkpoint, Job, Lease, Outcome, Pump
from backwave_django.monitor.database import database_clock
from backwave_django.monitor.jobs.explain import describe_how_job_ended
from tests.support.pumps.atomic import ATOMIC, drained, kinds, names
from tests.support.pumps.running import RunningNode
from tests.support.pumps.shared_state import BEGUN, GO, SEEN
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True)
postgres = pytest.mark.database("postgresql")
ONCE = backwave.Retry(max_attempts=1)


@backwave.job("repeats.execute", **ATOMIC)
def execute(statement: str) -> None:
    SEEN.append(statement)
    Group.objects.create(name="written")
    connection.cursor().execute(statement)


@backwave.job("repeats.in_checkpoint", retry=ONCE)
def in_checkpoint(statement: str, ctx: backwave.JobContext = backwave.context()) -> None:
    with ctx.checkpoint(1):
        connection.cursor().execute(statement)


@backwave.job("repeats.cut_off", **ATOMIC)
def cut_off() -> None:
    """Lose the session before the commit, as behind a proxy that ends long transactions."""
    SEEN.append("run")
    Group.objects.create(name="written")
    with closing(connection.copy()) as other, other.cursor() as cursor:
        pid = connection.connection.info.backend_pid
        cursor.execute("SELECT pg_terminate_backend(%s, 10000)", [pid])


@backwave.job("repeats.write_nothing", atomic=True, retry=backwave.Retry(initial=0.1, maximum=0.1))
def write_nothing() -> None:
    pass


@backwave.job("repeats.endless", retry=ONCE)
def endless(saves: int, ctx: backwave.JobContext = backwave.context()) -> None:
    if saves:
        with ctx.checkpoint(ctx.lease_token):
            pass
    BEGUN.set()
    ctx.wait(600)


@backwave.job("repeats.delete_lease", retry=ONCE)
def delete_lease() -> None:
    SEEN.append("run")
    Lease.objects.all().delete()


@backwave.job("repeats.hold_lock", atomic=True, retry=ONCE, timeout=2)
def hold_lock(name: str, seconds: float) -> None:
    Group.objects.create(name=name)
    GO.wait(seconds)


@backwave.job("repeats.block_loop")
async def block_loop() -> None:
    GO.wait(60)


@backwave.job("repeats.behind", timeout=0.5, at_most_once=True)
async def behind() -> None:
    SEEN.append("behind")


@backwave.job("repeats.rolled_back", retry=ONCE)
def rolled_back(ctx: backwave.JobContext = backwave.context()) -> None:
    with ctx.checkpoint(1):
        pass
    if not SEEN:
        SEEN.append("saved")
        raise backwave.Snooze(3600)


def alert_codes() -> list[str]:
    return [alert["code"] for alert in backwave.status()["alerts"]]


def last_message(handle: backwave.JobHandle) -> str:
    return Outcome.objects.filter(job_id=handle.id).latest("id").message


def skip_backoffs_until_dead(handle: backwave.JobHandle) -> None:
    def is_dead() -> bool:
        # By ID, because on MySQL an update through another index can deadlock with the pump.
        now = database_clock()
        for job in Job.objects.filter(state="scheduled", due_at__gt=now):
            Job.objects.filter(pk=job.pk).update(due_at=now - timedelta(seconds=1))
        return handle.refresh().state == "dead_lettered" or len(SEEN) > 10

    until(is_dead)


@postgres
@pytest.mark.parametrize(
    ("statement", "cause"),
    [
        ("SET TRANSACTION READ ONLY", "do not make that transaction read-only"),
        ("SET LOCAL transaction_read_only = on", "do not make that transaction read-only"),
        ("SET LOCAL ROLE pg_monitor", "changes its role, search_path"),
        ("SET ROLE pg_monitor", "changes its role, search_path"),
        ("SET LOCAL search_path = tenant", "changes its role, search_path"),
    ],
)
def test_job_that_makes_its_transaction_unwritable_uses_its_attempts(statement, cause):
    handle, saving = execute.enqueue(statement), in_checkpoint.enqueue(statement)
    with RunningNode(POOL_SIZE=2):
        until(lambda: Job.objects.filter(state="dead_lettered").count() == 2 or len(SEEN) > 2)
    assert (kinds(handle), len(SEEN), names()) == (["failed", "failed"], 2, set())
    for message in (last_message(handle), last_message(saving)):
        assert cause in message
        assert "migrate" not in message


@pytest.mark.database("mysql")
def test_job_that_changes_its_database_is_told_so():
    handle = execute.enqueue("USE mysql")
    drained()
    assert kinds(handle) == ["failed", "failed"]
    assert "current database" in last_message(handle)


@postgres
def test_job_whose_session_is_always_cut_backs_off_is_reported_and_ends():
    handle = cut_off.enqueue()
    with RunningNode(POOL_SIZE=1):
        until(lambda: "retrying" in alert_codes() or len(SEEN) > 10)
        skip_backoffs_until_dead(handle)
    assert (kinds(handle), names()) == (["released"] * 10, set())
    assert (handle.record.spent, handle.cause) == (0, "interrupted")
    assert "connection" in last_message(handle)
    waits = [row.next_due_at > row.finished_at for row in Outcome.objects.order_by("id")[:9]]
    assert waits == [False] * 3 + [True] * 6
    assert "failing" in alert_codes()


def test_atomic_job_that_deletes_its_lease_ends():
    handle = execute.enqueue("DELETE FROM backwave_lease")
    with RunningNode(POOL_SIZE=1):
        skip_backoffs_until_dead(handle)
    assert (kinds(handle), handle.cause) == (["released"] * 10, "interrupted")
    assert "lease was deleted" in last_message(handle)


def test_job_whose_lease_is_always_deleted_ends():
    handle = delete_lease.enqueue()
    Job.objects.update(interrupted=8, blamed=8)
    with RunningNode(POOL_SIZE=1, HEARTBEAT_INTERVAL=0.1, LEASE_DURATION=60):
        until(lambda: "retrying" in alert_codes())
        skip_backoffs_until_dead(handle)
    assert (kinds(handle), handle.cause) == (["released"] * 2, "interrupted")
    assert "lease was deleted" in last_message(handle)


def shut_down_during_a_run() -> None:
    BEGUN.clear()
    Job.objects.update(due_at=database_clock() - timedelta(seconds=1))
    with RunningNode(POOL_SIZE=1):
        assert BEGUN.wait(30)


def test_job_that_every_shutdown_interrupts_backs_off_is_reported_and_ends():
    handle = endless.enqueue(0)
    for _ in range(3):
        shut_down_during_a_run()
    assert "retrying" not in alert_codes()
    shut_down_during_a_run()
    assert "retrying" in alert_codes()
    assert Job.objects.get().due_at > database_clock()
    Job.objects.update(interrupted=99)
    shut_down_during_a_run()
    job = Job.objects.get()
    assert (job.state, job.cause, job.spent) == ("dead_lettered", "interrupted", 0)
    assert "SHUTDOWN_TIMEOUT" in last_message(handle)
    assert "100 times in a row" in describe_how_job_ended(job, Outcome.objects.latest("id"))
    handle.requeue(actor="support")
    shut_down_during_a_run()
    assert handle.refresh().state == "scheduled"


def test_short_job_that_is_unlucky_in_ten_deploys_stays_scheduled():
    endless.enqueue(0)
    Job.objects.update(interrupted=9)
    shut_down_during_a_run()
    assert Job.objects.values_list("state", "interrupted").get() == ("scheduled", 10)


@postgres
@pytest.mark.parametrize(
    "option",
    [{"options": "-c default_transaction_read_only=on"}, {"options": "-c role=nobody"}],
    ids=["read-only", "refused"],
)
def test_job_outlasts_an_outage_of_new_connections(option, monkeypatch):
    with RunningNode(POOL_SIZE=1):
        until(Pump.objects.exists)
        with monkeypatch.context() as patch:
            options = connection.settings_dict["OPTIONS"] | option
            patch.setitem(connection.settings_dict, "OPTIONS", options)
            with transaction.atomic():
                handle = write_nothing.enqueue()
                Job.objects.update(interrupted=9)
            until(lambda: kinds(handle))
        assert kinds(handle)[0] == "released"
        until(lambda: handle.refresh().is_finished)
    assert (handle.state, set(kinds(handle))) == ("succeeded", {"released", "succeeded"})


def test_job_that_saves_progress_outlasts_any_number_of_shutdowns():
    endless.enqueue(1)
    Job.objects.update(interrupted=9)
    shut_down_during_a_run()
    assert Job.objects.values_list("state", "interrupted").get() == ("scheduled", 1)


def test_job_with_a_checkpoint_of_newer_code_is_quarantined_after_a_rollback():
    handle = rolled_back.enqueue()
    drained()
    Checkpoint.objects.update(version=2)
    long_ago = database_clock() - timedelta(hours=1)
    Job.objects.update(due_at=long_ago, unroutable_since=long_ago)
    drained()
    assert (kinds(handle), handle.refresh().state) == (["snoozed", "unroutable"], "quarantined")


@pytest.mark.database("sqlite")
@pytest.mark.parametrize(
    ("count", "seconds"), [(5, 0.1), pytest.param(20, 1.5, marks=pytest.mark.long)]
)
@pytest.mark.parametrize("mode", ["IMMEDIATE", "DEFERRED"])
def test_atomic_jobs_wait_for_each_other_on_sqlite(count, seconds, mode, monkeypatch):
    monkeypatch.setitem(connection.settings_dict["OPTIONS"], "timeout", seconds / 2)
    monkeypatch.setitem(connection.settings_dict["OPTIONS"], "transaction_mode", mode)
    handles = [hold_lock.enqueue(str(number), seconds) for number in range(count)]
    with RunningNode(POOL_SIZE=count):
        until(lambda: not Job.objects.filter(terminal_at=None).exists(), seconds=120)
    assert [kinds(handle) for handle in handles] == [["succeeded"]] * count


@pytest.mark.slow
def test_async_job_behind_a_blocked_loop_uses_no_attempt():
    block_loop.options(priority=1).enqueue()
    handle = behind.enqueue()
    with RunningNode(POOL_SIZE=2):
        until(lambda: kinds(handle))
        GO.set()
        until(lambda: handle.refresh().record.terminal_at)
    assert (kinds(handle)[0], handle.state, SEEN) == ("released", "succeeded", ["behind"])


@pytest.mark.parametrize("job", [delete_lease, execute], ids=["by the sweep", "by its pump"])
def test_job_gets_ten_interruptions_of_its_own_after_an_outage(job):
    handle = job.enqueue(*["DELETE FROM backwave_lease"] if job is execute else [])
    Job.objects.update(interrupted=12)
    with RunningNode(POOL_SIZE=1, HEARTBEAT_INTERVAL=0.1, LEASE_DURATION=60):
        skip_backoffs_until_dead(handle)
    assert (kinds(handle), handle.cause) == (["released"] * 10, "interrupted")
    assert "22 times in a row" in describe_how_job_ended(Job.objects.get(), None)
