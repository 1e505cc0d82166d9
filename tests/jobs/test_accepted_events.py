"""``handle.send(...).accepted``: whether the job has this event, and got it in time."""

import copy
import pickle
import threading
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal
from enum import Enum
from uuid import UUID

import pytest
from asgiref.sync import async_to_sync
from cryptography.fernet import Fernet
from django.db import connections, transaction
from pydantic import BaseModel, SecretStr

import backwave_django as backwave
from backwave_django.models import Checkpoint
from backwave_django.testing import Harness
from tests.support.store.races import in_threads

NOON = datetime(2031, 3, 1, 12, tzinfo=UTC)


class Verdict(Enum):
    YES = "yes"
    NO = "no"


@dataclass
class Review:
    verdict: Verdict
    scores: dict[int, str]


class Login(BaseModel):
    code: SecretStr
    remember: bool = False


@pytest.fixture
def harness(db):
    with Harness(raises=False) as opened:
        yield opened


@pytest.fixture
def faults():
    """The exceptions that the job raises after its wait."""
    return []


@pytest.fixture
def decide(faults):
    @backwave.job("events.decide", retry=backwave.Retry(1))
    def decide(
        until: datetime | None = None, _types: Review | Login | None = None, ctx=backwave.context()
    ):
        verdict = ctx.wait_for("verdict", timeout=until or timedelta(days=1))
        if faults:
            raise faults.pop()
        return verdict

    return decide


@pytest.fixture
def waiting(harness, decide):
    handle = decide.enqueue()
    harness.run_until_idle()
    return handle


def send(handle, value="yes"):
    answer = handle.send("verdict", value)
    return answer.result, answer.accepted


def test_same_value_is_accepted_again_even_after_success(waiting):
    assert send(waiting) == ("done", True)
    assert send(waiting) == ("conflict", True)
    assert send(waiting, "no") == ("conflict", False)
    assert waiting.wait(1).output == "yes"
    assert send(waiting) == ("refused", True)
    assert send(waiting, "no") == ("refused", False)
    assert not waiting.send("another name", "yes").accepted


def test_async_send_before_the_wait_begins(harness, decide):
    asend = async_to_sync(decide.enqueue().asend)
    assert [asend("verdict", value).accepted for value in (None, None, "")] == [True, True, False]


@pytest.mark.parametrize(
    ("first", "second", "is_equal"),
    [
        ({"a": 1, "b": [{"c": 2, "d": 3}]}, {"b": [{"d": 3, "c": 2}], "a": 1}, True),
        ({"a": 1}, {"a": 1, "b": None}, False),
        ([1, 2], [2, 1], False),
        ([1, 2], [1], False),
        ([1], (1,), False),
        (1, 1.0, True),
        ("1", 1, False),
        (Decimal("1.0"), Decimal("1.00"), True),
        (NOON, NOON.astimezone(timezone(timedelta(hours=2))), True),
        (Verdict.YES, Verdict.YES, True),
        (Verdict.YES, Verdict.NO, False),
        (Verdict.YES, "yes", False),
        (Review(Verdict.YES, {1: "a", 2: "b"}), Review(Verdict.YES, {2: "b", 1: "a"}), True),
        (Review(Verdict.YES, {1: "a"}), Review(Verdict.YES, {1: "b"}), False),
        (Login(code=SecretStr("a")), Login(code=SecretStr("a"), remember=False), True),
        (Login(code=SecretStr("a")), Login(code=SecretStr("b")), False),
    ],
)
@pytest.mark.django_db
def test_values_are_compared_and_not_their_texts(settings, decide, first, second, is_equal):
    settings.BACKWAVE = {**settings.BACKWAVE, "SECRET_KEYS": [Fernet.generate_key()]}
    handle = decide.enqueue()
    assert send(handle, first) == ("done", True)
    assert send(handle, second) == ("conflict", is_equal)


def test_damaged_event_equals_nothing(waiting):
    send(waiting)
    Checkpoint.objects.filter(name="ctx.event verdict").update(value="{")
    assert send(waiting) == ("conflict", False)


@pytest.mark.parametrize("value", ["yes", "", None])
def test_nothing_is_accepted_after_the_timeout(harness, waiting, value):
    backwave.operations.pause("default", actor="maria")
    harness.advance(days=2)
    assert send(waiting, value) == ("conflict", False)
    backwave.operations.resume("default", actor="maria")
    assert waiting.wait(1).state == "dead_lettered"
    assert send(waiting, value) == ("conflict", False)


def test_stored_event_that_turns_out_late_is_not_accepted_again(harness, decide):
    handle = decide.options(delay=60).enqueue(harness.now + timedelta(seconds=10))
    harness.advance(seconds=30)
    assert send(handle) == ("done", True)  # Only the job's code knows the timeout.
    assert handle.wait(60).state == "dead_lettered"
    assert send(handle) == ("conflict", False)


def test_ended_wait_accepts_an_event_only_once_it_is_repeated(waiting):
    waiting.end_wait(actor="maria")
    assert send(waiting) == ("conflict", False)
    waiting.wait(1).requeue(from_step="verdict", actor="maria")
    assert send(waiting) == ("done", True)
    assert waiting.wait(1).output == "yes"


@pytest.mark.parametrize("drop_events", [False, True])
def test_dead_letter_keeps_its_event_unless_it_is_dropped(waiting, faults, drop_events):
    faults.append(ValueError())
    send(waiting)
    assert waiting.wait(1).state == "dead_lettered"
    assert send(waiting) == ("conflict", True)
    waiting.requeue(from_step="verdict", drop_events=drop_events, actor="maria")
    assert send(waiting, "no")[1] is drop_events
    assert send(waiting, "yes")[1] is not drop_events


def test_dead_letter_accepts_a_first_event_for_its_requeue(harness, decide):
    harness.fail_next(decide)
    handle = decide.enqueue().wait(1)
    answer = handle.send("verdict", "yes")
    assert (answer.state, answer.accepted) == ("dead_lettered", True)
    assert "requeue" in answer.detail
    handle.requeue(actor="maria")
    assert handle.wait(1).output == "yes"


def test_cancelled_job_has_only_its_earlier_events(waiting):
    waiting.send("early", 1)
    assert not waiting.cancel(actor="maria").accepted
    assert send(waiting) == ("refused", False)
    assert waiting.send("early", 1).accepted


def test_deleted_job_accepts_nothing(waiting):
    send(waiting)
    waiting.wait(1).delete(actor="maria")
    assert send(waiting) == ("gone", False)
    assert send(backwave.JobHandle(UUID(int=1))) == ("gone", False)


def test_replay_remembers_whether_an_event_was_accepted(waiting):
    @backwave.job("events.relay")
    def relay(ctx=backwave.context()):
        answers = [ctx.remember(each, waiting.send, "verdict", each) for each in ("yes", "no")]
        ctx.snooze("pause", 1)
        return [answer.accepted for answer in answers]

    assert relay.enqueue().wait(5).output == [True, False]


def test_equality_and_repr_ignore_it_and_copies_keep_it(waiting):
    answer = waiting.send("verdict", "yes")
    plain = backwave.ActionAnswer(job_id=waiting.id, result=answer.result, state=answer.state)
    assert (answer, hash(answer), repr(answer)) == (plain, hash(plain), repr(plain))
    assert "accepted" not in repr(answer)
    unpickled = pickle.loads(pickle.dumps(answer))  # noqa: S301 - our own
    assert all(each.accepted for each in (unpickled, copy.deepcopy(answer), replace(answer)))


@pytest.mark.django_db(transaction=True)
def test_concurrent_senders_agree_on_the_verdict(decide):
    values = ["yes", "no", "yes", "no"]
    handles = [decide.enqueue() for _ in range(5)]
    start = threading.Barrier(len(values), timeout=60)
    answers = {}

    def click(number):
        try:
            for handle in handles:
                start.wait()
                with transaction.atomic():
                    answers[handle, number] = handle.send("verdict", values[number])
        finally:
            connections.close_all()

    in_threads(len(values), click)
    for handle in handles:
        sent = [(value, answers[handle, number]) for number, value in enumerate(values)]
        (winner,) = [value for value, answer in sent if answer.result == "done"]
        assert [answer.accepted for _, answer in sent] == [value == winner for value in values]
