"""What a job saves: under the fence of its lease, in the transaction of its writes."""

from contextlib import suppress

import pytest

from backwave_django.core.contract import Store
from backwave_django.core.errors import StoreUnavailable
from backwave_django.core.lifecycle.checkpoints import (
    POSITION_CHECKPOINT,
    Checkpoint,
    FailureCounts,
)
from backwave_django.core.lifecycle.leases import RenewalStatus
from backwave_django.core.lifecycle.retention import Retention
from backwave_django.core.store_settings import StoreSettings
from backwave_django.store.store import DatabaseStore
from tests.conformance.conftest import MakeSubject
from tests.conformance.subjects import Subject
from tests.conformance.summaries import column, states
from tests.support.builders import (
    ACTOR,
    HOUR,
    MINUTE,
    SECOND,
    T0,
    claim_request,
    failed,
    heartbeat_request,
    load_checkpoint,
    new_job,
    uid,
)
from tests.support.store.checkpoints import NOW, Undone, leased, save


def position(store: Store) -> Checkpoint | None:
    return load_checkpoint(store, uid(1), POSITION_CHECKPOINT)


def test_position_is_there_for_the_next_attempt(subject: Subject) -> None:
    job = leased(subject.store)
    assert position(subject.store) is None
    assert [save(subject, job, "[1]"), save(subject, job, "[2]", saves=1)] == [True, True]
    subject.store.expire_leases(limit=10, now=T0 + HOUR)
    assert position(subject.store) == Checkpoint(POSITION_CHECKPOINT, "[2]", 1, 2)


def test_answers_are_kept_apart_by_their_names(subject: Subject) -> None:
    job = leased(subject.store)
    assert all(save(subject, job, f'"{name}"', name=name) for name in ("", "charge", "mail"))
    found = [load_checkpoint(subject.store, uid(1), each) for each in ("charge", "no")]
    assert found == [Checkpoint("charge", '"charge"', 1, 1), None]


def test_lost_lease_saves_nothing(subject: Subject) -> None:
    job = leased(subject.store)
    subject.store.expire_leases(limit=10, now=T0 + HOUR)
    before = subject.observe()
    assert not save(subject, job, "[1]", failure_counts=FailureCounts())
    assert subject.observe() == before


def test_value_that_was_written_since_is_not_written_again(subject: Subject) -> None:
    """The answer to a commit was lost, and the job function tries the same rows once more."""
    job = leased(subject.store)
    assert save(subject, job, "[1]")
    assert not save(subject, job, "[1]")
    assert position(subject.store) == Checkpoint(POSITION_CHECKPOINT, "[1]", 1, 1)


def test_progress_resets_the_attempts_and_removes_the_deadline(subject: Subject) -> None:
    store = subject.store
    store.report([failed(leased(store, deadline=T0 + HOUR), due_at=T0)], now=T0)
    (job,) = store.claim(claim_request(), now=T0).jobs
    assert column(subject.observe(), 1, "spent", "deadline") == (1, T0 + HOUR)
    assert save(subject, job, "[1]", failure_counts=FailureCounts())
    assert column(subject.observe(), 1, "spent", "deadline") == (0, None)


def test_job_that_gets_further_between_losses_never_waits_or_ends(subject: Subject) -> None:
    store, job = subject.store, leased(subject.store)
    for kill in range(15):
        assert save(
            subject,
            job,
            f"[{kill}]",
            saves=kill,
            failure_counts=job.failure_counts.reset_after_progress(),
        )
        now = T0 + (kill + 1) * HOUR
        store.expire_leases(limit=10, now=now)
        (job,) = store.claim(claim_request(), now=now).jobs
    assert (job.failure_counts, job.due_at) == (FailureCounts(lost=2), T0)


@pytest.mark.on_databases
def test_writes_and_position_roll_back_together(subject: Subject) -> None:
    job = leased(subject.store)
    before = subject.observe()
    with suppress(Undone), subject.transaction():
        subject.store.enqueue([new_job(2)])
        subject.store.save_checkpoint(
            Checkpoint(POSITION_CHECKPOINT, "[1]"),
            lease_id=job.lease_id,
            failure_counts=FailureCounts(),
            max_wait=MINUTE,
            now=NOW,
        )
        raise Undone
    assert subject.observe() == before


@pytest.mark.row_locks
def test_lease_that_others_hold_is_not_waited_for_too_long(subject: Subject) -> None:
    job = leased(subject.store)
    # A transaction that ends a lease holds both rows. On MySQL, the fence is the job's.
    is_mysql = isinstance(subject.store, DatabaseStore) and subject.store.database.name == "mysql"
    hold = subject.hold_job if is_mysql else subject.hold_lease
    with hold(uid(1)), pytest.raises(StoreUnavailable):
        save(subject, job, "[1]", max_wait=SECOND)
    assert save(subject, job, "[1]")


@pytest.mark.row_locks
@pytest.mark.on_databases
def test_commit_that_takes_long_keeps_no_heartbeat_from_the_lease(
    subject: Subject, make_subject: MakeSubject
) -> None:
    other = make_subject(StoreSettings())
    job = leased(subject.store)
    with subject.transaction():
        subject.store.save_checkpoint(
            Checkpoint(POSITION_CHECKPOINT, "[1]"),
            lease_id=job.lease_id,
            failure_counts=FailureCounts(),
            max_wait=MINUTE,
            now=NOW,
        )
        (renewal,) = other.store.heartbeat(heartbeat_request(job.lease_id), now=NOW).renewals
    assert renewal.health is RenewalStatus.RENEWED


@pytest.mark.parametrize("from_beginning", [False, True])
def test_requeued_job_continues_unless_it_shall_begin_again(
    subject: Subject, *, from_beginning: bool
) -> None:
    store = subject.store
    job = leased(store)
    assert save(subject, job, "[1]")
    store.report([failed(job)], now=NOW)
    store.requeue([uid(1)], from_beginning=from_beginning, actor=ACTOR, now=NOW)
    assert (position(store) is None) is from_beginning
    assert states(subject.observe(), 1) == ("scheduled",)


def test_saved_values_are_purged_with_their_job(make_subject: MakeSubject) -> None:
    subject = make_subject(StoreSettings(retention=Retention(dead_lettered=MINUTE)))
    job = leased(subject.store)
    assert save(subject, job, "[1]")
    subject.store.report([failed(job)], now=NOW)
    assert subject.store.purge(limit=10, now=T0 + HOUR).count == 1
    assert subject.observe().checkpoints == {}


def test_late_value_is_saved_only_while_the_job_has_not_gone_on(subject: Subject) -> None:
    store = subject.store

    def save_checkpoints_after_lease(name: str, value: str = "1") -> bool:
        return store.save_checkpoints_after_lease(uid(1), [Checkpoint(name, value)], run=1, now=NOW)

    assert not save_checkpoints_after_lease("no job")
    leased(store)
    assert not save_checkpoints_after_lease("running")
    store.expire_leases(limit=10, now=T0 + HOUR)
    assert [save_checkpoints_after_lease("paid"), save_checkpoints_after_lease("paid", "2")] == [
        True,
        True,
    ]
    (second,) = store.claim(claim_request(), now=T0 + 2 * HOUR).jobs
    assert save(subject, second, "3", name="next")
    store.expire_leases(limit=10, now=T0 + 3 * HOUR)
    assert not save_checkpoints_after_lease("overtaken")
    assert [row.name for row in store.read_checkpoints(job_id=uid(1))] == ["paid", "next"]
    assert load_checkpoint(store, uid(1), "paid") == Checkpoint("paid", "1", 1, 1)
