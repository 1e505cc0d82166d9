"""InnoDB locks gaps, and each row that a statement reads. Neither may hold up a pump."""

from contextlib import ExitStack
from datetime import timedelta
from functools import partial

import pytest
from django.contrib.auth.models import Group
from django.db import Error, IntegrityError, OperationalError, connection, transaction

from backwave_django.core.errors import StoreUnavailable
from backwave_django.core.lifecycle.checkpoints import POSITION_CHECKPOINT, Checkpoint
from backwave_django.core.lifecycle.job import IfDuplicate
from backwave_django.core.lifecycle.outcomes import ReportStatus
from backwave_django.core.limits.keys import LimitSpec
from backwave_django.models import FormerPump, Job, Lease, Pump, Schedule
from backwave_django.monitor import database
from backwave_django.store import default_store
from backwave_django.store.opening import open_job_transaction
from backwave_django.store.sql.statements import Statement
from backwave_django.store.sql.time_limits import StatementTimeout
from tests.conformance.subjects import locked_row
from tests.support.builders import (
    ACTOR,
    DAY,
    HOUR,
    OTHER_PUMP,
    T0,
    claim_request,
    edges_to,
    failed,
    heartbeat_request,
    make_declared_limits,
    new_job,
    pump_info,
    schedule_spec,
    succeeded,
    uid,
)
from tests.support.factories import JobFactory, PumpFactory
from tests.support.store.mysql_sessions import run_on_other_connection, sql, wait_until_blocked
from tests.support.waiting import until

pytestmark = [pytest.mark.database("mysql"), pytest.mark.django_db(transaction=True)]


def test_key_has_one_holder_although_no_index_is_unique(store):
    with transaction.atomic():
        default_store().enqueue([new_job(1, unique_key="k")])
        with run_on_other_connection(
            lambda: default_store().enqueue([new_job(2, unique_key="k")])
        ) as second:
            wait_until_blocked(store)
            sql("COMMIT")
    assert [(answer.id, answer.created) for answer in second.result()] == [(uid(1), False)]
    assert sql("SELECT count(*) FROM backwave_lock") == [(1024,)]


def test_requeue_waits_for_an_enqueue_of_its_key(store):
    store.enqueue([new_job(1, unique_key="k")])
    store.cancel([uid(1)], actor=ACTOR, now=T0)
    with transaction.atomic():
        default_store().enqueue([new_job(2, unique_key="k", if_duplicate=IfDuplicate.ALLOW)])
        with run_on_other_connection(
            lambda: default_store().requeue([uid(1)], actor=ACTOR, now=T0)
        ) as requeue:
            wait_until_blocked(store)
            sql("COMMIT")
    assert [answer.result for answer in requeue.result()] == ["conflict"]


def test_scheduled_time_has_one_job():
    JobFactory.create(schedule="nightly", scheduled_for=T0)
    with pytest.raises(IntegrityError):
        JobFactory.create(schedule="nightly", scheduled_for=T0)


def test_open_transaction_with_keys_blocks_no_other_key_and_no_report(store):
    store.enqueue([new_job(1, unique_key="b"), new_job(2, unique_key="d")])
    running, ended = store.claim(claim_request(), now=T0).jobs
    store.report([succeeded(ended)], now=T0)
    with transaction.atomic():
        again = {"if_duplicate": IfDuplicate.ALLOW}
        answers = default_store().enqueue(
            [new_job(3, unique_key="b", **again), new_job(4, unique_key="d", **again)]
        )
        assert [answer.created for answer in answers] == [False, True]
        others = [new_job(10 + n, unique_key=key) for n, key in enumerate([*"ace", None])]
        assert all(answer.created for answer in store.enqueue(others))
        (row,) = store.report([succeeded(running)], now=T0).rows
        assert row.verdict is ReportStatus.APPLIED


def test_pump_waits_for_no_row_that_an_open_transaction_has_inserted(store):
    """The tables are so small that the server would read all of them, if it could choose."""
    store.enqueue(
        [new_job(1), new_job(2), new_job(3, parents=edges_to(1)), new_job(4, deadline=T0)]
    )
    with transaction.atomic():
        default_store().enqueue([new_job(5, deadline=T0), new_job(6, parents=edges_to(5))])
        for count in (2, 1):
            jobs = store.claim(claim_request(), now=T0).jobs
            assert len(jobs) == count
            store.heartbeat(heartbeat_request(*(job.lease_id for job in jobs)), now=T0)
            store.report([succeeded(job) for job in jobs], now=T0)
        store.settle(limit=10, now=T0)
        assert store.purge(limit=10, now=T0 + 400 * DAY).count == 4


@pytest.mark.parametrize(("parents", "children"), [(1, 20), (20, 1), (3, 3)])
def test_fan_out_and_in_wait_for_no_open_transaction_under_snapshot_isolation(
    store, parents, children
):
    if not sql("SHOW VARIABLES LIKE 'innodb_snapshot_isolation'"):
        pytest.skip("only MariaDB has this variable")
    store.executor.execute(Statement("SET SESSION innodb_snapshot_isolation = ON"), {})
    numbers = range(1, parents + 1)
    store.enqueue([new_job(number) for number in numbers])
    store.enqueue([new_job(100 + child, parents=edges_to(*numbers)) for child in range(children)])
    with transaction.atomic():
        default_store().enqueue([new_job(200), new_job(201, parents=edges_to(200))])
        for count in (parents, children):
            jobs = store.claim(claim_request(limit=20), now=T0).jobs
            assert len(jobs) == count
            store.heartbeat(heartbeat_request(*(job.lease_id for job in jobs)), now=T0)
            store.report([succeeded(job) for job in jobs], now=T0)
            store.settle(limit=100, now=T0)


def test_two_claims_of_one_lane_each_get_a_batch(open_store):
    first, second = open_store(), open_store()
    first.enqueue([new_job(number) for number in range(1, 501)])
    with first.executor.transaction():
        mine = first.claim(claim_request(limit=20), now=T0).jobs
        theirs = second.claim(claim_request(limit=20, pump_id=OTHER_PUMP), now=T0).jobs
    assert [job.job_id for job in (*mine, *theirs)] == [uid(number) for number in range(1, 41)]


def test_sweep_does_not_block_the_claim_of_a_late_job_that_it_has_skipped(open_store):
    """The sweep may be waiting for that claim, so the two would deadlock."""
    claimer, sweeper = open_store(), open_store()
    claimer.enqueue([new_job(number, deadline=T0 + HOUR) for number in (1, 2)])
    lock = Statement("SELECT id FROM {job} WHERE id = %(job)s FOR UPDATE")
    with claimer.executor.transaction():
        claimer.executor.fetch(lock, {"job": uid(2)})  # The claim has begun.
        with sweeper.executor.transaction():
            assert sweeper.settle(limit=10, now=T0 + DAY).count == 1
            claimer.claim(claim_request(), now=T0)
    assert dict(Job.objects.values_list("pk", "state")) == {uid(1): "expired", uid(2): "leased"}


def test_claim_at_the_end_of_its_lane_blocks_no_enqueue(open_store, monkeypatch):
    other = open_store()
    other.enqueue([new_job(1)])
    store = open_store()
    monkeypatch.setitem(connection.settings_dict, "OPTIONS", {"isolation_level": "repeatable read"})
    with store.executor.transaction():
        assert len(store.claim(claim_request(), now=T0).jobs) == 1
        assert other.enqueue([new_job(2)])[0].created


def test_limit_holds_among_many_claims(open_store):
    stores = [open_store() for _ in range(4)]
    stores[0].enqueue([new_job(number, limit_key="gateway") for number in range(1, 41)])
    request = claim_request(limit=2, declared=make_declared_limits({"gateway": LimitSpec(3, None)}))

    def work(store):
        counts = []
        while Job.objects.filter(state="scheduled").exists():
            jobs = store.claim(request, now=T0).jobs
            counts.append(Lease.objects.count())
            while jobs:
                rows = store.report([succeeded(job) for job in jobs], now=T0).rows
                jobs = [
                    j for j, row in zip(jobs, rows, strict=True) if row.verdict is ReportStatus.BUSY
                ]
        return counts

    with ExitStack() as stack:
        futures = [
            stack.enter_context(run_on_other_connection(partial(work, store))) for store in stores
        ]
    assert 0 < max(count for future in futures for count in future.result()) <= 3
    assert Job.objects.filter(state="succeeded", run=1).count() == 40


def test_limits_work_in_a_copy_of_the_schema_without_data(store):
    store.enqueue([new_job(number, limit_key="gateway") for number in (1, 2)])
    request = claim_request(declared=make_declared_limits({"gateway": LimitSpec(1, None)}))
    with transaction.atomic():
        sql("DELETE FROM backwave_lock")
        assert len(default_store().claim(request, now=T0).jobs) == 1
        transaction.set_rollback(True)


def deadlock(store, call):
    """Let ``call`` take the key "c" and wait for "m", and be the victim of the deadlock."""
    with store.executor.transaction():
        # The server rolls back the transaction that has written less.
        store.enqueue([new_job(number) for number in range(100, 200)])
        store.enqueue([new_job(3, unique_key="m")])
        with run_on_other_connection(call) as future:
            wait_until_blocked(store)
            store.enqueue([new_job(4, unique_key="c")])
            store.executor.execute(Statement("COMMIT"), {})
    return future


def take_keys():
    return default_store().enqueue([new_job(1, unique_key="c"), new_job(2, unique_key="m")])


def test_enqueue_in_a_transaction_of_its_own_is_tried_again_after_a_deadlock(store):
    answers = deadlock(store, take_keys).result()
    assert [(answer.id, answer.created) for answer in answers] == [(uid(4), False), (uid(3), False)]


def test_deadlock_in_the_callers_transaction_raises_and_nothing_of_it_commits(store):
    @transaction.atomic
    def request():
        Group.objects.create(name="before")
        with pytest.raises(StoreUnavailable, match="Deadlock"):
            take_keys()
        with pytest.raises(transaction.TransactionManagementError):
            Group.objects.create(name="after")

    deadlock(store, request).result()
    assert not Group.objects.exists()
    assert not Job.objects.filter(pk__in=[uid(1), uid(2)]).exists()


def test_job_that_catches_a_deadlock_commits_nothing(store):
    group = Group.objects.create(name="shared")
    store.enqueue([new_job(1)])

    def job():
        with open_job_transaction(default_store().executor):
            Group.objects.create(name="before")
            sql("SELECT 1 FROM auth_group WHERE id = %s FOR UPDATE", group.pk)
            with pytest.raises(OperationalError, match="Deadlock"):
                sql("SELECT 1 FROM backwave_job WHERE id = %s FOR UPDATE", uid(1).hex)
            Group.objects.create(name="after")

    lock = Statement("SELECT 1 FROM auth_group WHERE id = %(id)s FOR UPDATE")
    with store.executor.transaction():
        store.enqueue([new_job(number) for number in range(100, 200)])
        store.run_now([uid(1)], actor=ACTOR, now=T0)
        with run_on_other_connection(job) as future:
            wait_until_blocked(store)
            store.executor.fetch(lock, {"id": group.pk})
    with pytest.raises(transaction.TransactionManagementError, match="ended the job's transaction"):
        future.result()
    assert [each.name for each in Group.objects.all()] == ["shared"]


def test_savepoint_outlasts_those_inside_it(store):
    def undone():
        with store.executor.transaction():
            store.enqueue([new_job(2)])
            store.enqueue([new_job(3), new_job(4)])
            raise KeyError

    with store.executor.transaction():
        store.enqueue([new_job(1)])
        with pytest.raises(KeyError):
            undone()
    assert [job.pk for job in Job.objects.all()] == [uid(1)]


def save(job, *, max_wait):
    return default_store().save_checkpoint(
        Checkpoint(POSITION_CHECKPOINT, "1"),
        lease_id=job.lease_id,
        failure_counts=None,
        max_wait=max_wait,
        now=T0,
    )


def test_checkpoint_keeps_the_lease_from_ending_but_not_from_its_heartbeat(store):
    store.enqueue([new_job(1)])
    (job,) = store.claim(claim_request(), now=T0).jobs
    settings = "SELECT @@wait_timeout, @@innodb_lock_wait_timeout"
    before = sql(settings)
    with open_job_transaction(default_store().executor):
        assert save(job, max_wait=HOUR)
        assert (
            store.heartbeat(heartbeat_request(job.lease_id), now=T0).renewals[0].health == "renewed"
        )
        assert store.expire_leases(limit=1, now=T0 + HOUR).count == 0
    assert sql(settings) == before
    assert store.expire_leases(limit=1, now=T0 + HOUR).count == 1
    with open_job_transaction(default_store().executor):
        assert not save(job, max_wait=HOUR)


def test_checkpoint_waits_for_no_other_jobs_checkpoint_under_snapshot_isolation(store):
    if not sql("SHOW VARIABLES LIKE 'innodb_snapshot_isolation'"):
        pytest.skip("only MariaDB has this variable")
    store.enqueue([new_job(1), new_job(2)])
    first, second = store.claim(claim_request(), now=T0).jobs

    def save_second():
        sql("SET SESSION innodb_snapshot_isolation = ON, innodb_lock_wait_timeout = 1")
        with transaction.atomic():
            return save(second, max_wait=None)

    with transaction.atomic():
        assert save(first, max_wait=None)
        with run_on_other_connection(save_second) as saved:
            assert saved.result()


def test_two_purges_of_a_dead_pump_do_not_conflict_under_snapshot_isolation(
    open_store, monkeypatch
):
    if not sql("SHOW VARIABLES LIKE 'innodb_snapshot_isolation'"):
        pytest.skip("only MariaDB has this variable")
    init_command = "SET SESSION innodb_snapshot_isolation = ON"
    monkeypatch.setitem(connection.settings_dict["OPTIONS"], "init_command", init_command)
    store, watcher = open_store(), open_store()
    dead = PumpFactory.create(seen_at=T0 - 30 * DAY)
    with transaction.atomic():
        # The other purge is saving the pump's name.
        FormerPump.objects.create(
            id=dead.id, group=dead.group, hostname=dead.hostname, pid=1, seen_at=dead.seen_at
        )
        with run_on_other_connection(lambda: store.purge(limit=10, now=T0)) as purge:
            wait_until_blocked(watcher)
            sql("COMMIT")
    purge.result()
    assert (Pump.objects.count(), FormerPump.objects.count()) == (0, 1)


def test_job_is_recovered_from_a_pump_that_is_frozen_in_a_transaction(open_store):
    frozen, other = open_store(lease_duration=timedelta(seconds=15)), open_store()
    other.enqueue([new_job(1)])
    (job,) = other.claim(claim_request(), now=T0).jobs

    def freeze():
        with frozen.executor.transaction():
            frozen.heartbeat(heartbeat_request(job.lease_id), now=T0)
            until(lambda: other.expire_leases(limit=1, now=T0 + HOUR).count, seconds=20)

    with pytest.raises(connection.Database.OperationalError):
        freeze()
    assert not Lease.objects.exists()


@pytest.mark.parametrize("step", ["report", "checkpoint"])
def test_job_is_recovered_from_a_process_that_is_frozen_before_its_commit(store, step):
    store.enqueue([new_job(1)])
    (job,) = store.claim(claim_request(), now=T0).jobs
    short = timedelta(seconds=2)

    def freeze():
        with open_job_transaction(default_store().executor):
            if step == "report":
                default_store().report_in_transaction(succeeded(job), max_wait=short, now=T0)
            else:
                save(job, max_wait=short)
            until(lambda: store.expire_leases(limit=1, now=T0 + HOUR).count, seconds=20)

    with pytest.raises((Error, StoreUnavailable)):
        freeze()
    connection.close()
    assert Job.objects.get().state == "scheduled"


def test_transaction_that_django_does_not_know_is_noticed():
    is_raw_in_transaction = default_store().database.is_raw_in_transaction
    found = []
    for statement in ("SELECT 1", "BEGIN", "SELECT 1 FROM backwave_job", "ROLLBACK"):
        sql(statement)
        found.append(is_raw_in_transaction(connection.connection))
    assert found == [False, True, True, False]


def test_transaction_that_reads_from_a_snapshot_gets_no_taken_key(store):
    sql("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
    with transaction.atomic():
        assert not Job.objects.exists()
        store.enqueue([new_job(1, unique_key="k")])
        with pytest.raises(StoreUnavailable):
            default_store().enqueue([new_job(2, unique_key="k")])
    assert [job.pk for job in Job.objects.all()] == [uid(1)]


@pytest.mark.parametrize("count", [3, 1_100])  # From 1,000 values on, MariaDB may rewrite an IN.
def test_batch_of_outcomes_waits_for_no_job_outside_it(store, count):
    store.enqueue([new_job(number) for number in range(1, count + 2)])
    jobs = []
    while claimed := store.claim(claim_request(limit=2_000), now=T0).jobs:
        jobs += claimed
    other, *ours = jobs
    with locked_row(Job, id=other.job_id), transaction.atomic():
        default_store().enqueue([new_job(count + 2)])
        rows = store.report([succeeded(job) for job in ours], now=T0).rows
    assert [row.verdict for row in rows] == [ReportStatus.APPLIED] * count
    assert Job.objects.filter(state="succeeded").count() == count


def test_jobs_with_equal_outcomes_share_one_update():
    store = default_store()
    store.enqueue([new_job(number) for number in range(1, 6)])
    first, second, *others = store.claim(claim_request(), now=T0).jobs
    outcomes = [failed(first), succeeded(second)._replace(output="7"), *map(succeeded, others)]
    count_updates = partial(sql, "SHOW SESSION STATUS LIKE 'Com_update'")
    ((_, before),) = count_updates()
    store.report(outcomes, now=T0)
    ((_, after),) = count_updates()
    assert int(after) - int(before) == 3
    assert list(Job.objects.order_by("id").values_list("state", "output")) == [
        ("dead_lettered", None),
        ("succeeded", "7"),
        *[("succeeded", None)] * 3,
    ]


def test_report_does_not_wait_for_the_lease_of_another_job(store):
    store.enqueue([new_job(number) for number in range(1, 5)])
    other, *ours = store.claim(claim_request(), now=T0).jobs
    with locked_row(Lease, id=other.lease_id):
        rows = store.report([succeeded(job) for job in ours], now=T0).rows
    assert [row.verdict for row in rows] == [ReportStatus.APPLIED] * 3


def test_declaring_schedules_waits_for_no_other_schedule(store):
    store.save_schedule(schedule_spec("of an operator"), actor=ACTOR, now=T0)
    with locked_row(Schedule, name="of an operator"):
        for result in ("created", "unchanged"):
            (row,) = store.declare_schedules(
                [schedule_spec()], owner="", only_missing=False, now=T0
            )
            assert row.result == result


def test_purge_keeps_a_pump_that_is_beating_again(store):
    store.register(pump_info(), now=T0)
    later = T0 + 30 * DAY
    with transaction.atomic():
        Pump.objects.update(seen_at=later)
        store.purge(limit=10, now=later)
    assert Pump.objects.count() == 1


def test_transaction_continues_after_a_read_of_the_store_has_timed_out(monkeypatch):
    monkeypatch.setattr(database, "TIMEOUT_SECONDS", 0.05)
    tables = ", ".join(f"backwave_lock {name}" for name in "abc")
    endless = Statement(f"SELECT sum(a.id < b.id + 0 * c.id) FROM {tables}")  # noqa: S608
    with transaction.atomic():
        with pytest.raises(StatementTimeout), database.statement_timeout():
            default_store().executor.fetch(endless, {})
        Group.objects.create(name="after")
    assert Group.objects.exists()


def test_job_transaction_that_a_caught_fault_has_doomed_raises():
    def job():
        with open_job_transaction(default_store().executor):
            Group.objects.create(name="lost")
            transaction.set_rollback(True)  # as Django does when a deadlock has ended a savepoint

    with pytest.raises(transaction.TransactionManagementError):
        job()
    assert not Group.objects.exists()
