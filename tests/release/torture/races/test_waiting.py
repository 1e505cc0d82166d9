"""The races of lines and waits, made to order, and the bugs that these checks must notice."""

import threading
from contextlib import suppress
from datetime import timedelta
from functools import partial
from itertools import count

import pytest
from django.db import transaction

from backwave_django.core.errors import InvalidOption
from backwave_django.core.lifecycle.checkpoints import (
    EVENT_TIMED_OUT,
    WAITING_CHECKPOINT,
    Checkpoint,
    Wait,
    WaitKind,
    event_key,
)
from backwave_django.models import Job
from backwave_django.store import default_store
from tests.conformance.database_snapshots import observe_database
from tests.conformance.differential.line_jobs import (
    claim,
    debounced_job,
    job_in_line,
    run_all_jobs,
)
from tests.conformance.subjects import locked_row
from tests.release.torture.races.checks import (
    LEASING_STATEMENT,
    beside,
    is_any_session_blocked,
    open_stores,
)
from tests.release.torture.races.concurrency import (
    open_own_store,
    retry_while_busy,
    run_concurrently,
)
from tests.release.torture.races.interposing import InterceptingExecutor
from tests.release.torture.races.mutations import Replacement, mutated
from tests.support.builders import (
    ACTOR,
    DAY,
    OTHER_PUMP,
    T0,
    claim_request,
    load_checkpoint,
    new_job,
    snoozed,
    succeeded,
    uid,
)
from tests.support.store.clearing import clear_tables
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True)
#: On SQLite, a transaction holds the only write lock from its first statement on.
ROW_LOCKS = pytest.mark.database("postgresql")
EVENT = event_key("go")
TICK = timedelta(microseconds=1)


def save(store, job, name, value):
    how = {"lease_id": job.lease_id, "failure_counts": None, "max_wait": None, "now": T0}
    with store.executor.transaction():
        return store.save_checkpoint(Checkpoint(name, value), **how)


def send(store):
    return store.send_event(uid(1), "go", "1", actor=None, now=T0).result


def waiting(store, kind):
    store.enqueue([new_job(1)])
    (job,) = claim(store)
    save(store, job, WAITING_CHECKPOINT, Wait(kind, "go").encode())
    return job


def change_is_seen_when_a_claim_races_it(moment=r"^UPDATE .* payload ="):
    with open_stores(2) as (one, other):
        one.enqueue([debounced_job(1)])
        claimed = []
        racing = InterceptingExecutor(one.executor, moment, lambda: claimed.extend(claim(other)))
        racing.store.enqueue([debounced_job(2)])
        other.report([succeeded(job) for job in claimed], now=T0)
        assert racing.has_fired
        assert [job.payload for job in (*claimed, *claim(other))][-1] == "[2]"


def neighbours_that_are_cancelled_together_release_nobody():
    with open_stores(2) as (one, other):
        one.enqueue([job_in_line(number) for number in (1, 2, 3, 4)])
        with beside(partial(other.cancel, [uid(2)], actor=ACTOR, now=T0)) as (start, _):
            racing = InterceptingExecutor(one.executor, r"^DELETE FROM \S*dependency", start)
            racing.store.cancel([uid(3)], actor=ACTOR, now=T0)
        one.settle(limit=10, now=T0)
        assert run_all_jobs(one) == [(1,), (4,)]


def event_that_is_uncommitted_during_the_report_wakes_the_job():
    with open_stores(2) as (one, other):
        report = partial(other.report, [snoozed(waiting(one, WaitKind.EVENT), due_at=T0 + DAY)])
        racing = InterceptingExecutor(
            one.executor, r"^INSERT INTO \S*checkpoint", lambda: report(now=T0), after=True
        )
        assert (send(racing.store), racing.has_fired) == ("done", True)
        report(now=T0)
        assert Job.objects.values_list("state", "due_at").get() == ("scheduled", T0)


def child_that_ends_while_it_is_gathered_is_counted():
    with open_stores(2) as (one, other):
        job = waiting(one, WaitKind.GATHER)
        one.enqueue([new_job(2)])
        ends = [succeeded(child) for child in claim(other)]
        racing = InterceptingExecutor(one.executor, "'gather'", lambda: other.report(ends, now=T0))
        racing.store.await_jobs(uid(1), [uid(2)])
        one.report([snoozed(job, due_at=T0 + DAY)], now=T0)
        one.settle(limit=10, now=T0)
        assert (racing.has_fired, Job.objects.get(pk=uid(1)).state) == (True, "scheduled")


def jobs_that_gather_each_other_at_the_same_time_are_refused():
    with open_stores(2) as (one, other):
        one.enqueue([new_job(number, unique_key=f"page {number}") for number in (1, 2)])
        claim(one)

        def gather_back():
            with suppress(InvalidOption):
                other.await_jobs(uid(2), [uid(1)])
                return "waits"
            return "refused"

        with beside(gather_back) as (start, results), one.executor.transaction():
            one.await_jobs(uid(1), [uid(2)])
            start()
        assert results == ["refused"]


NO_LOCK = Replacement(
    r"^(SELECT j\.id FROM \S+ j WHERE j\.id = ANY\S+ ORDER BY j\.id)"
    r" FOR UPDATE OF j( SKIP LOCKED)?$",
    r"\1",
)
BUGS = {
    jobs_that_gather_each_other_at_the_same_time_are_refused: Replacement(
        r"pg_advisory_xact_lock", "greatest"
    ),
    change_is_seen_when_a_claim_races_it: Replacement(r"(AS read_at .*) FOR UPDATE OF j", r"\1"),
    neighbours_that_are_cancelled_together_release_nobody: NO_LOCK,
    event_that_is_uncommitted_during_the_report_wakes_the_job: Replacement(
        r"(j\.run, j\.terminal_at FROM .*) FOR UPDATE OF j", r"\1"
    ),
    child_that_ends_while_it_is_gathered_is_counted: Replacement(
        r"(settlequeue\S* \(parent_id\) SELECT o\.id .* WHERE) NOT EXISTS", r"\1 false AND EXISTS"
    ),
}


@ROW_LOCKS
@pytest.mark.parametrize("check", BUGS, ids=lambda check: check.__name__)
def test_check_holds_and_notices_its_bug(check):
    check()
    clear_tables()
    with mutated((BUGS[check],)) as mutant:
        with pytest.raises(AssertionError):
            check()
        assert mutant.has_matched, "the store's words have changed"


@ROW_LOCKS
def test_claim_just_before_the_lock_gives_a_successor():
    change_is_seen_when_a_claim_races_it(moment=r"FOR UPDATE OF j\) t$")
    assert Job.objects.count() == 2


@ROW_LOCKS
@pytest.mark.parametrize(
    "moment", [r"FOR UPDATE OF j\) t$", r"'line'\)$"], ids=["before", "during"]
)
@pytest.mark.parametrize("is_atomic", [False, True])
def test_next_job_starts_if_the_holder_ends_while_it_is_enqueued(moment, is_atomic):
    with open_stores(2) as (one, other):
        one.enqueue([job_in_line(1)])
        (outcome,) = map(succeeded, claim(other))

        def end():
            if is_atomic:
                with other.executor.transaction():
                    return other.report_in_transaction(outcome, max_wait=None, now=T0)
            return other.report([outcome], now=T0)

        with beside(end) as (start, _):
            InterceptingExecutor(one.executor, moment, start).store.enqueue([job_in_line(2)])
        other.report([outcome], now=T0)  # as a pump does, if the row was busy
        assert run_all_jobs(one) == [(2,)]


@ROW_LOCKS
@pytest.mark.parametrize("event_is_first", [True, False])
def test_event_and_timeout_at_the_same_time_give_one_result(event_is_first):
    with open_stores(2) as (one, other):
        job = waiting(one, WaitKind.EVENT)
        acts = [send, lambda store: save(store, job, EVENT, EVENT_TIMED_OUT)]
        first, second = acts if event_is_first else reversed(acts)
        with beside(partial(second, other)) as (start, results), one.executor.transaction():
            assert first(one) in {"done", True}
            start()
        saved = load_checkpoint(one, uid(1), EVENT).value
        assert (saved, results) == (
            ("1", [False]) if event_is_first else (EVENT_TIMED_OUT, ["conflict"])
        )


@ROW_LOCKS
def test_overlapping_enqueues_cannot_hold_a_job_past_its_max_wait():
    with open_stores(2) as (one, other):
        one.enqueue([debounced_job(1, TICK, TICK)])
        second = partial(other.enqueue, [debounced_job(3, TICK, TICK)])
        with beside(second) as (start, _), one.executor.transaction():
            one.enqueue([debounced_job(2, TICK, TICK)])
            start()
        assert list(Job.objects.order_by("id").values_list("payload", flat=True)) == ["[2]", "[3]"]


def test_twenty_transactions_join_one_line_in_the_order_of_their_commits():
    order = []

    def join(number):
        with transaction.atomic():
            assert default_store().enqueue([job_in_line(number)])[0].created
            order.append((number,))

    assert run_concurrently(*(partial(join, number) for number in range(1, 21))) == []
    observe_database()
    assert run_all_jobs(default_store()) == order


def test_last_change_is_run_however_claims_and_enqueues_meet():
    numbers, committed, seen = count(1), [], []

    def change():
        for _ in range(25):
            with transaction.atomic():
                default_store().enqueue([debounced_job(number := next(numbers))])
                committed.append(f"[{number}]")

    def work(store):
        jobs = retry_while_busy(lambda: claim(store))
        seen.extend(job.payload for job in jobs)
        ends = [succeeded(job) for job in jobs]
        while any(
            row.verdict == "busy"
            for row in retry_while_busy(lambda: store.report(ends, now=T0)).rows
        ):
            continue
        retry_while_busy(lambda: store.settle(limit=10, now=T0))

    def pump(store):
        until(
            lambda: work(store) or seen[-1:] == committed[74:75] != [], what="the last change runs"
        )

    with open_stores() as (store,):
        assert run_concurrently(change, change, change, partial(pump, store)) == []
    assert seen == [each for each in committed if each in seen]
    assert seen == [job.payload for job in Job.objects.order_by("created_at")]


@pytest.mark.database("postgresql")
@pytest.mark.parametrize("is_frozen", [False, True])
def test_a_claim_waits_only_a_moment_for_another_claim_under_its_limit(is_frozen):
    with open_stores(2) as (one, other):
        one.enqueue([new_job(number) for number in range(1, 9)])
        one.set_limit("queue:default", number=5, actor=ACTOR, now=T0)
        answers = []
        request = claim_request(pump_id=OTHER_PUMP, limit=4)
        second = threading.Thread(target=lambda: answers.append(other.claim(request, now=T0)))

        def claim():
            second.start()
            until(lambda: answers or (not is_frozen and is_any_session_blocked()))

        moment = InterceptingExecutor(one.executor, LEASING_STATEMENT, claim, after=True)
        assert len(moment.store.claim(claim_request(limit=2), now=T0).jobs) == 2
        second.join(30)
        assert len(answers[0].jobs) == (0 if is_frozen else 3)
        assert len(other.claim(request, now=T0).jobs) == (3 if is_frozen else 0)


@ROW_LOCKS
def test_a_cancel_holds_no_job_while_it_waits_for_an_older_one_in_the_line():
    default_store().enqueue([job_in_line(1), job_in_line(2)])
    jobs = Job.objects.select_for_update(skip_locked=True)
    with open_own_store() as store:
        cancel = partial(store.cancel, [uid(2)], actor=ACTOR, now=T0)
        with beside(cancel) as (start, _results), locked_row(Job, id=uid(1)):
            start()
            with transaction.atomic():
                is_free = jobs.filter(pk=uid(2)).first() is not None
    assert is_free
    assert [job.state for job in Job.objects.order_by("pk")] == ["scheduled", "cancelled"]
