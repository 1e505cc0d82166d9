"""Hints: told to this process at once, sent to others at most once in a moment."""

import logging
from collections.abc import Iterator
from contextlib import suppress

import pytest
from django.db import connection, transaction
from pytest_django.fixtures import DjangoCaptureOnCommitCallbacks, Settings

from backwave_django.core.bounds import HINT_THROTTLE_WINDOW
from backwave_django.models import Lease
from backwave_django.store import default_store
from backwave_django.store.hints import (
    ANY_QUEUE_HINT,
    CHANNEL,
    Hint,
    HintHub,
    decode_hint,
    encode_hint,
    hub,
)
from backwave_django.store.opening import DjangoExecutor
from tests.store.conftest import OpenStore
from tests.support.builders import (
    ACTOR,
    MINUTE,
    PUMP,
    T0,
    claim_request,
    edges_to,
    new_job,
    succeeded,
    uid,
)

NOW = {"due_at": None}


@pytest.fixture
def heard() -> Iterator[list[Hint]]:
    """The hints that this process was told."""
    hints: list[Hint] = []
    unsubscribe = hub.subscribe(hints.append)
    yield hints
    unsubscribe()


@pytest.mark.django_db(transaction=True)
def test_commit_sends_one_hint_for_each_lane(heard: list[Hint]) -> None:
    with transaction.atomic():
        default_store().enqueue([new_job(1, priority=5, **NOW), new_job(2, priority=5, **NOW)])
        default_store().enqueue([new_job(3, queue="mail", **NOW)])
        assert heard == []
    assert heard == [Hint("default", 5, jobs=2), Hint("mail", 0)]


@pytest.mark.django_db(transaction=True)
def test_savepoint_that_is_undone_takes_its_hints_along(heard: list[Hint]) -> None:
    with transaction.atomic():
        default_store().enqueue([new_job(1, **NOW)])
        with transaction.atomic():
            default_store().enqueue([new_job(2, queue="undone", **NOW)])
            transaction.set_rollback(True)
        default_store().enqueue([new_job(3, queue="mail", **NOW)])
    assert heard == [Hint("default", 0), Hint("mail", 0)]


@pytest.mark.django_db(transaction=True)
def test_many_enqueues_of_one_transaction_are_one_hint(heard: list[Hint]) -> None:
    with transaction.atomic():
        for number in range(1, 51):
            default_store().enqueue([new_job(number, **NOW)])
        assert len(connection.run_on_commit) == 1
    assert heard == [Hint("default", 0, jobs=50)]


@pytest.mark.django_db(transaction=True)
def test_rollback_sends_no_hint(heard: list[Hint]) -> None:
    with transaction.atomic():
        default_store().enqueue([new_job(1, **NOW)])
        transaction.set_rollback(True)
    assert heard == []


@pytest.mark.django_db(transaction=True)
def test_job_that_is_due_later_sends_no_hint(heard: list[Hint]) -> None:
    default_store().enqueue([new_job(1, due_at=T0)])
    assert heard == []


@pytest.mark.django_db(transaction=True)
def test_key_that_is_held_sends_no_hint(heard: list[Hint]) -> None:
    default_store().enqueue([new_job(1, unique_key="k", **NOW)])
    default_store().enqueue([new_job(2, unique_key="k", **NOW)])
    assert heard == [Hint("default", 0)]


def test_asking_a_running_job_to_stop_is_reported(open_store: OpenStore, heard: list[Hint]) -> None:
    default_store().enqueue([new_job(1)])
    open_store().claim(claim_request(), now=T0)
    default_store().cancel([uid(1)], actor=ACTOR, now=T0)
    assert heard == [Hint(None, cancel=True)]


def test_dependent_that_became_due_is_announced(open_store: OpenStore, heard: list[Hint]) -> None:
    waiting = new_job(2, queue="mail", priority=3, parents=edges_to(1))
    default_store().enqueue([new_job(1), waiting])
    store = open_store()
    (job,) = store.claim(claim_request(), now=T0).jobs
    store.report([succeeded(job)], now=T0)
    assert heard == [Hint("mail", 3)]


def test_listener_receives_nothing_once_it_has_unsubscribed() -> None:
    told: list[Hint] = []
    own = HintHub()
    own.subscribe(told.append)()
    own.publish(Hint("a"))
    assert told == []


def test_failing_listener_is_logged_and_the_next_one_called(
    caplog: pytest.LogCaptureFixture,
) -> None:
    told: list[Hint] = []
    own = HintHub()
    own.subscribe(lambda _hint: 1 / 0)
    own.subscribe(told.append)
    with caplog.at_level(logging.ERROR, "backwave.store"):
        own.publish(Hint("a"))
    assert told == [Hint("a")]
    assert "failed on Hint" in caplog.text


def test_one_hint_of_a_queue_goes_out_in_a_moment() -> None:
    instant = [0.0]
    own = HintHub(clock=lambda: instant[0])
    assert own.should_broadcast("default", Hint("a"))
    own.record_sent("default", Hint("a"))
    assert not own.should_broadcast("default", Hint("a", 9))
    assert own.should_broadcast("default", Hint("b"))
    assert own.should_broadcast("other", Hint("a"))
    instant[0] = HINT_THROTTLE_WINDOW.total_seconds()
    assert own.should_broadcast("default", Hint("a"))


def test_cancellations_are_never_held_back() -> None:
    own = HintHub(clock=lambda: 0.0)
    own.record_sent("default", Hint(None, cancel=True))
    assert own.should_broadcast("default", Hint(None, cancel=True))


@pytest.mark.parametrize("hint", [Hint("a", -7), Hint(None, cancel=True), Hint("ü" * 100, 100)])
def test_payload_says_what_the_hint_said(hint: Hint) -> None:
    assert decode_hint(encode_hint(hint)) == hint


@pytest.mark.parametrize("payload", ["", "nonsense", "[]", "{}", '{"q": 1, "p": 1}', '{"q": "a"}'])
def test_other_payloads_name_no_queue(payload: str) -> None:
    assert decode_hint(payload) == ANY_QUEUE_HINT


def test_overlong_queue_is_not_named() -> None:
    assert encode_hint(Hint("q" * 9_000)) == "{}"


@pytest.mark.database("postgresql")
@pytest.mark.django_db(transaction=True)
def test_other_processes_receive_the_first_of_a_burst(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(hub, "_last_sent_at", {})
    monkeypatch.setattr(hub, "_clock", lambda: 0.0)
    listener = connection.copy("default")
    try:
        with listener.cursor() as cursor:
            cursor.execute(f'LISTEN "{CHANNEL}"')
        for number in range(1, 4):
            default_store().enqueue([new_job(number, priority=number, **NOW)])
        default_store().enqueue([new_job(9, queue="mail", **NOW)])
        told = listener.connection.notifies(timeout=10, stop_after=2)
        assert [decode_hint(each.payload) for each in told] == [Hint("default", 1), Hint("mail", 0)]
    finally:
        listener.close()


@pytest.mark.database("postgresql")
@pytest.mark.django_db(transaction=True)
def test_failure_to_send_is_logged_and_arms_nothing(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(hub, "_last_sent_at", {})
    monkeypatch.setattr("backwave_django.store.hints.CHANNEL", "")  # the server refuses it
    with caplog.at_level(logging.WARNING, "backwave.store"):
        (answer,) = default_store().enqueue([new_job(1, **NOW)])
    assert answer.created
    assert "could not notify other processes" in caplog.text
    assert hub._last_sent_at == {}


@pytest.mark.django_db(transaction=True)
def test_hints_can_be_turned_off(heard: list[Hint], settings: Settings) -> None:
    settings.BACKWAVE = {**settings.BACKWAVE, "HINTS": False}
    default_store().enqueue([new_job(1, **NOW)])
    assert heard == []


@pytest.mark.django_db
def test_executor_of_django_calls_back_after_the_commit(
    django_capture_on_commit_callbacks: DjangoCaptureOnCommitCallbacks,
) -> None:
    called: list[int] = []
    with django_capture_on_commit_callbacks() as callbacks:
        DjangoExecutor("default").on_commit(lambda: called.append(1))
    assert (called, len(callbacks)) == ([], 1)


def test_pumps_are_notified_of_jobs_that_the_dead_leave_behind(
    open_store: OpenStore, heard: list[Hint]
) -> None:
    store = open_store()
    store.enqueue([new_job(1)])
    assert store.expire_dead_pump_leases(pumps=[PUMP], now=T0).count == 0
    assert heard == []
    store.claim(claim_request(), now=T0)
    assert store.expire_dead_pump_leases(pumps=[PUMP], now=T0).count == 1
    assert heard == [ANY_QUEUE_HINT]


def test_pumps_are_notified_of_jobs_whose_leases_expire_if_they_are_due(
    open_store: OpenStore, heard: list[Hint]
) -> None:
    store = open_store()
    store.enqueue([new_job(1)])
    for number in range(4):  # after its fourth loss in a row a job waits
        claimed_at = T0 + 2 * number * MINUTE
        assert store.claim(claim_request(), now=claimed_at).jobs
        assert store.expire_leases(limit=10, now=claimed_at + 2 * MINUTE).count == 1
        assert heard == [ANY_QUEUE_HINT] * min(number + 1, 3)


def test_pumps_are_notified_of_jobs_that_had_lost_their_leases(
    open_store: OpenStore, heard: list[Hint]
) -> None:
    store = open_store()
    store.enqueue([new_job(1)])
    assert store.claim(claim_request(), now=T0).jobs
    Lease.objects.all().delete()
    assert store.expire_leases(limit=10, now=T0).count == 1
    assert heard == [ANY_QUEUE_HINT]


def test_pump_drops_the_commit_callbacks_of_a_savepoint_that_is_rolled_back(store) -> None:
    executor, called = store.executor, []
    with executor.transaction():
        executor.on_commit(lambda: called.append("kept"))
        with suppress(KeyError), executor.transaction():
            executor.on_commit(lambda: called.append("undone"))
            raise KeyError
    assert called == ["kept"]
