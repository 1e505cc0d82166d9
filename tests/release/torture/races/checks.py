"""Checks that each detect one bug on the first try, by forcing the race that it needs."""

import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from datetime import timedelta

from django.db import connection

from backwave_django import models
from backwave_django.core.errors import StoreUnavailable
from backwave_django.core.lifecycle.leases import RenewalStatus
from backwave_django.core.lifecycle.outcomes import ReportStatus
from backwave_django.core.lifecycle.retention import Retention
from backwave_django.core.store_settings import StoreSettings
from backwave_django.models import Job, Lease
from backwave_django.store.opening import PumpStore
from backwave_django.store.sql.faults import is_lock_timeout
from backwave_django.store.sql.statements import Statement
from tests.conformance.subjects import locked_row
from tests.release.torture.races.concurrency import open_own_store
from tests.release.torture.races.interposing import InterceptingExecutor
from tests.support.builders import (
    ACTOR,
    HOUR,
    MINUTE,
    OTHER_PUMP,
    T0,
    claim_request,
    edges_to,
    failed,
    heartbeat_request,
    new_job,
    succeeded,
    timed_out,
    uid,
)
from tests.support.waiting import until

type Check = Callable[[], None]


@contextmanager
def open_stores(count: int = 1) -> Iterator[list[PumpStore]]:
    with ExitStack() as stack:
        yield [stack.enter_context(open_own_store()) for _ in range(count)]


@contextmanager
def assert_waits_for_no_lock(store: PumpStore) -> Iterator[None]:
    """Fail if the store waits for a lock in the block. A busy machine may take its time."""
    store.executor.execute(Statement("SET lock_timeout = '100ms'"), {})
    try:
        yield
    except StoreUnavailable as error:
        if is_lock_timeout(error):
            raise AssertionError("it waited") from error
        raise


def late_outcome_changes_nothing(make_outcome) -> None:
    with open_stores() as (store,):
        store.enqueue([new_job(1)])
        (lost,) = store.claim(claim_request(), now=T0).jobs
        store.expire_leases(limit=10, now=T0 + MINUTE)
        later = T0 + 2 * MINUTE
        (held,) = store.claim(claim_request(pump_id=OTHER_PUMP), now=later).jobs
        (row,) = store.report([make_outcome(lost, at=later)], now=later).rows
        assert row.verdict is ReportStatus.STALE
        assert Lease.objects.filter(id=held.lease_id).exists()


def claim_skips_a_locked_row() -> None:
    with open_stores() as (store,):
        store.enqueue([new_job(1), new_job(2)])
        with locked_row(models.Job, id=uid(1)), assert_waits_for_no_lock(store):
            jobs = store.claim(claim_request(), now=T0).jobs
        assert [job.job_id for job in jobs] == [uid(2)]


def report_skips_a_locked_lease(make_outcome) -> None:
    with open_stores() as (store,):
        store.enqueue([new_job(1)])
        (job,) = store.claim(claim_request(), now=T0).jobs
        with locked_row(models.Lease, job_id=uid(1)), assert_waits_for_no_lock(store):
            rows = store.report([make_outcome(job)], now=T0).rows
        assert [row.verdict for row in rows] == [ReportStatus.BUSY]


#: The statement that leases jobs under a limit.
LEASING_STATEMENT = r"%\(counts\)s"


def limit_holds_when_another_claims_before_the_lock() -> None:
    _assert_limit_with_racing_claim(r"\bcount\(\*\)", after=True)


def limit_holds_when_another_claims_after_the_count() -> None:
    _assert_limit_with_racing_claim(LEASING_STATEMENT)


def _assert_limit_with_racing_claim(pattern: str, *, after: bool = False) -> None:
    with open_stores(2) as (store, other_store):
        _enqueue_under_limit(store)
        request = claim_request(pump_id=OTHER_PUMP)

        def claim() -> None:
            other_store.claim(request, now=T0)

        race = InterceptingExecutor(store.executor, pattern, claim, after=after)
        race.store.claim(claim_request(), now=T0)
        assert race.has_fired
        assert Lease.objects.count() == 2


def limit_holds_for_one_who_claims_before_the_commit() -> None:
    with open_stores(2) as (store, other_store):
        _enqueue_under_limit(store)
        claiming = threading.Thread(
            target=lambda: other_store.claim(claim_request(pump_id=OTHER_PUMP), now=T0), daemon=True
        )

        def claim() -> None:
            claiming.start()
            until(
                lambda: not claiming.is_alive() or is_any_session_blocked(), what="the other claims"
            )

        race = InterceptingExecutor(store.executor, LEASING_STATEMENT, claim, after=True)
        race.store.claim(claim_request(), now=T0)
        claiming.join(30)
        assert race.has_fired
        assert Lease.objects.count() == 2


def _enqueue_under_limit(store: PumpStore) -> None:
    store.enqueue([new_job(number) for number in range(1, 9)])
    store.set_limit("queue:default", number=2, actor=ACTOR, now=T0)


@contextmanager
def beside(act):
    """Yield a function that starts ``act``, and returns when that has ended or waits for a lock."""
    results = []
    thread = threading.Thread(target=lambda: results.append(act()), daemon=True)

    def start():
        thread.start()
        until(lambda: not thread.is_alive() or is_any_session_blocked(), what="the other acts")

    yield start, results
    thread.join(30)
    assert len(results) == 1


def is_any_session_blocked() -> bool:
    """Whether a session of this database, and not of another test's, waits for a lock."""
    waiters = {
        "postgresql": "pg_stat_activity"
        " WHERE datname = current_database() AND wait_event_type = 'Lock'",
        # InnoDB's own list is not refreshed while it is being polled.
        "mysql": "information_schema.processlist"
        " WHERE db = DATABASE() AND command = 'Query' AND time > 1 AND id <> CONNECTION_ID()",
    }[connection.vendor]
    with connection.cursor() as cursor:
        cursor.execute(f"SELECT EXISTS (SELECT 1 FROM {waiters})")  # noqa: S608 - constants
        return bool(cursor.fetchone()[0])


def edge_counts_once_when_two_settle_it() -> None:
    with open_stores(2) as (store, other_store):
        store.enqueue([new_job(1), new_job(2, queue="mail")])
        # Linked to parents that live, which queues them for the sweep.
        store.enqueue([new_job(3, queue="mail", parents=edges_to(1, 2))])
        (job,) = store.claim(claim_request(), now=T0).jobs

        def settle() -> None:
            other_store.settle(limit=10, now=T0)

        race = InterceptingExecutor(
            store.executor, r"SELECT j\.id, j\.state, j\.pending_parents", settle
        )
        race.store.report([succeeded(job)], now=T0)
        assert race.has_fired
        child = Job.objects.get(pk=uid(3))
        assert (child.state, child.pending_parents) == ("awaiting", 1)


def edge_skipped_by_two_is_still_settled() -> None:
    with open_stores(2) as (store, other_store):
        store.enqueue([new_job(1)])
        store.enqueue([new_job(2, parents=edges_to(1))])  # which queues its parent for the sweep
        (job,) = store.claim(claim_request(), now=T0).jobs
        queued, reported = threading.Event(), threading.Event()

        def wait() -> None:
            queued.set()
            assert reported.wait(30)

        to_queue = r"^INSERT INTO \S*settle"
        sweep = InterceptingExecutor(other_store.executor, to_queue, wait, after=True)
        sweeping = threading.Thread(
            target=lambda: sweep.store.settle(limit=10, now=T0), daemon=True
        )

        def settle() -> None:
            sweeping.start()
            assert queued.wait(30)

        report = InterceptingExecutor(store.executor, to_queue, settle)
        with locked_row(models.Job, id=uid(2)):
            # Each finds that the other has queued the parent, in a row that it is about to remove.
            report.store.report([succeeded(job)], now=T0)
            reported.set()
            sweeping.join(30)
        assert (report.has_fired, sweep.has_fired) == (True, True)
        store.settle(limit=10, now=T0)
        assert Job.objects.get(pk=uid(2)).state == "scheduled"


def edge_that_is_linked_during_the_sweep_is_settled() -> None:
    with open_stores(2) as (store, other_store):
        store.enqueue([new_job(1)])
        store.enqueue([new_job(2, parents=edges_to(1))])  # which queues its parent for the sweep
        (job,) = other_store.claim(claim_request(), now=T0).jobs

        def end() -> None:
            other_store.report([succeeded(job)], now=T0)
            other_store.settle(limit=10, now=T0)

        race = InterceptingExecutor(store.executor, r"^INSERT INTO \S*settle", end, after=True)
        race.store.enqueue([new_job(3, parents=edges_to(1))])
        assert race.has_fired
        store.settle(limit=10, now=T0)
        assert Job.objects.get(pk=uid(3)).state == "scheduled"


def renewed_lease_is_not_swept() -> None:
    with open_stores(2) as (store, other_store):
        store.enqueue([new_job(1)])
        (job,) = store.claim(claim_request(), now=T0).jobs
        later = T0 + 2 * MINUTE

        def renew() -> None:
            other_store.heartbeat(heartbeat_request(job.lease_id), now=later)

        race = InterceptingExecutor(
            store.executor, r"(?s)l\.retry.+WHERE l\.expires_at <=", renew, after=True
        )
        race.store.expire_leases(limit=10, now=later)
        assert race.has_fired
        assert Lease.objects.filter(id=job.lease_id).exists()


def claim_cursor_expires() -> None:
    with open_stores() as (store,):
        store.enqueue([new_job(number) for number in range(1, 101)])
        for _ in range(3):
            assert len(store.claim(claim_request(limit=4), now=T0).jobs) == 4
        store.enqueue([new_job(500, due_at=T0 - HOUR)])
        jobs = store.claim(claim_request(limit=4), now=T0 + MINUTE).jobs
        assert jobs[0].job_id == uid(500)


def requested_cancellation_wins() -> None:
    with open_stores() as (store,):
        store.enqueue([new_job(1)])
        (job,) = store.claim(claim_request(), now=T0).jobs
        store.cancel([uid(1)], actor=ACTOR, now=T0)
        store.report([failed(job, due_at=T0 + MINUTE)], now=T0)
        assert Job.objects.get().state == "cancelled"


def timeout_spends_an_attempt() -> None:
    with open_stores() as (store,):
        store.enqueue([new_job(1)])
        (job,) = store.claim(claim_request(), now=T0).jobs
        store.report([timed_out(job)], now=T0)
        assert Job.objects.get().spent == 1


def ended_job_releases_its_key() -> None:
    with open_stores() as (store,):
        store.enqueue([new_job(1, unique_key="k")])
        (job,) = store.claim(claim_request(), now=T0).jobs
        store.report([failed(job)], now=T0)
        (answer,) = store.enqueue([new_job(2, unique_key="k")])
        assert answer.created


def lease_of_another_pump_is_lost() -> None:
    with open_stores() as (store,):
        store.enqueue([new_job(1)])
        (job,) = store.claim(claim_request(), now=T0).jobs
        later = T0 + timedelta(seconds=1)
        answer = store.heartbeat(heartbeat_request(job.lease_id, pump_id=OTHER_PUMP), now=later)
        assert [renewal.health for renewal in answer.renewals] == [RenewalStatus.LOST]
        assert Lease.objects.get().expires_at == job.expires_at


def paused_queue_yields_nothing() -> None:
    with open_stores() as (store,):
        store.enqueue([new_job(number) for number in range(1, 101)])
        assert len(store.claim(claim_request(limit=4), now=T0).jobs) == 4
        store.pause("default", until=None, actor=ACTOR, now=T0)
        assert store.claim(claim_request(limit=4), now=T0).jobs == ()


def late_job_is_not_claimed() -> None:
    with open_stores() as (store,):
        store.enqueue([new_job(1, deadline=T0 + MINUTE)])
        assert store.claim(claim_request(), now=T0 + MINUTE).jobs == ()


def purge_spares_a_parent_that_is_waited_for() -> None:
    settings = StoreSettings(retention=Retention(succeeded=timedelta(0)))
    with open_own_store(settings) as store:
        store.enqueue([new_job(1), new_job(2, queue="mail"), new_job(3, parents=edges_to(1, 2))])
        (job,) = store.claim(claim_request(), now=T0).jobs
        store.report([succeeded(job)], now=T0)
        assert store.purge(limit=10, now=T0 + MINUTE).count == 0


def claim_counts_a_run() -> None:
    with open_stores() as (store,):
        store.enqueue([new_job(1)])
        store.claim(claim_request(), now=T0)
        assert Job.objects.get().run == 1
