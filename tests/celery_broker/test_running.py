"""Tasks on real pumps that have a ``__call__`` of their own, or treat their connection roughly."""

import asyncio
from contextlib import suppress

import pytest
from celery import Task, signals
from celery.exceptions import SoftTimeLimitExceeded
from django.contrib.auth.models import Group
from django.db import Error, connection, transaction
from kombu.exceptions import OperationalError

from backwave_django.celery_broker import publishing
from backwave_django.core.errors import StoreUnavailable
from backwave_django.models import Job
from tests.support.celery.mill.work import NOTES, Jam, add, echo, jam, task
from tests.support.pumps.running import RunningNode
from tests.support.waiting import until

pytestmark = pytest.mark.usefixtures("app", "transactional_db")


class OnLoop(Task):
    def __call__(self, *args, **kwargs):
        return asyncio.run(super().__call__(*args, **kwargs))


@task("turn", base=OnLoop)
async def turn():
    NOTES.append("turning")
    for _ in range(6000):
        await asyncio.sleep(0.01)


@task("by_hand")
def by_hand(*, commits, fails=False):
    transaction.set_autocommit(False)
    add.delay(1, 1)
    if commits:
        transaction.commit()
    Group.objects.create(name="never committed")
    if fails:
        raise Jam
    return "done"


def test_limits_and_termination_reach_what_a_base_class_runs():
    with RunningNode(QUEUES=["default"]):
        stopped = turn.delay()
        until(lambda: NOTES)
        stopped.revoke(terminate=True)
        late = turn.apply_async(soft_time_limit=0.05)
        until(lambda: stopped.ready() and late.ready())
    assert (stopped.state, type(late.result)) == ("REVOKED", SoftTimeLimitExceeded)


def test_a_task_that_leaves_autocommit_off_loses_nothing_silently():
    with RunningNode(QUEUES=["default"], POOL_SIZE=1):
        chained = (by_hand.s(commits=True) | echo.s()).delay()
        failed = by_hand.delay(commits=True, fails=True)
        forgetful = by_hand.delay(commits=False)
        until(lambda: chained.ready() and failed.ready() and forgetful.ready())
    assert (chained.result, type(failed.result)) == ("done", Jam)
    assert "transaction.commit()" in str(forgetful.result)
    assert Job.objects.filter(wire_name="celery:mill.add").count() == 2
    assert not Group.objects.exists()


@task("errback")
def errback():
    NOTES.append("errback")


@task("sender")
def sender():
    add.delay(1, 1)


@task("second_try", bind=True, track_started=True)
def second_try(self):
    if not self.request.retries:
        raise self.retry(countdown=0, kwargs={}, priority=1)
    return "again"


@pytest.mark.parametrize("end", [transaction.commit, transaction.rollback, bool])
def test_hooks_that_own_the_transaction_lose_no_result_and_no_next_step(end):
    def begin(**_more):
        transaction.set_autocommit(False)

    def finish(**_more):
        end()

    signals.task_prerun.connect(begin)
    signals.task_postrun.connect(finish)
    try:
        with RunningNode(QUEUES=["default"], POOL_SIZE=1):
            failed = jam.apply_async(link_error=errback.si())
            results = [failed, (add.s(1, 1) | echo.s()).delay(), second_try.delay(), sender.delay()]
            until(lambda: NOTES and all(each.ready() for each in results))
    finally:
        signals.task_prerun.disconnect(begin)
        signals.task_postrun.disconnect(finish)
    error, chained, retried, sent = (each.result for each in results)
    assert (type(error), chained, retried, NOTES) == (Jam, 2, "again", ["errback"])
    assert sent is None if end is transaction.commit else "transaction.commit()" in str(sent)


@pytest.mark.parametrize("commits", [False, True])
@pytest.mark.parametrize("is_atomic", [False, True])
def test_a_transaction_of_hooks_keeps_the_result_and_sends_their_tasks_once(is_atomic, commits):
    def begin(task, **_more):
        task.request.block = transaction.atomic()
        task.request.block.__enter__() if is_atomic else transaction.set_autocommit(False)

    def finish(task, **_more):
        errback.delay()
        if is_atomic:
            transaction.set_rollback(not commits)
            task.request.block.__exit__(None, None, None)
        elif commits:
            transaction.commit()

    hooks = [(signals.task_prerun, begin), (signals.task_postrun, finish)]
    hooks = [(signal, hook, each) for signal, hook in hooks for each in (jam, add)]
    for signal, hook, each in hooks:
        signal.connect(hook, sender=each)
    try:
        with RunningNode(QUEUES=["default"], POOL_SIZE=1):
            results = [jam.delay(), add.delay(1, 1)]
            until(lambda: not Job.objects.filter(terminal_at=None).exists())
    finally:
        for signal, hook, each in hooks:
            signal.disconnect(hook, sender=each)
    assert [each.state for each in results] == ["FAILURE", "SUCCESS"]
    assert NOTES.count("errback") == 2


def lose_connection():
    is_mysql = connection.vendor == "mysql"
    with suppress(Error), connection.cursor() as cursor:
        cursor.execute(
            "KILL CONNECTION_ID()" if is_mysql else "SELECT pg_terminate_backend(pg_backend_pid())"
        )


@pytest.mark.database("postgresql", "mysql")
def test_a_lost_connection_is_replaced_unless_it_had_a_transaction():
    lose_connection()
    add.delay(1, 1)
    with pytest.raises(OperationalError), transaction.atomic():  # noqa: PT012
        lose_connection()
        add.delay(2, 2)
    assert Job.objects.count() == 1


@task("send_after_loss")
def send_after_loss():
    lose_connection()
    add.delay(1, 1)


@pytest.mark.database("postgresql", "mysql")
def test_a_task_is_warned_if_sending_replaces_its_session(caplog):
    send_after_loss.delay()
    with RunningNode(QUEUES=["default"]):
        until(lambda: Job.objects.filter(state="succeeded").count() == 2)
    assert "continues on a new database session" in caplog.text


@pytest.mark.database("postgresql", "mysql")
def test_a_task_is_sent_once_if_only_the_answer_is_lost(monkeypatch):
    insert = publishing.insert_jobs

    def insert_and_lose(jobs):
        insert(jobs)
        lose_connection()
        raise StoreUnavailable("no answer")

    monkeypatch.setattr(publishing, "insert_jobs", insert_and_lose)
    add.delay(1, 1)
    assert Job.objects.count() == 1
