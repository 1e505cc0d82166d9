"""Observers as their authors declare them."""

from datetime import UTC, datetime
from typing import Any
from uuid import UUID

import pytest
from django.db import transaction

import backwave_django as backwave
from backwave_django.core.driver.events import AttemptLost
from backwave_django.core.driver.verdicts import decide_outcome
from backwave_django.core.lifecycle.observers import EndedJob
from backwave_django.core.lifecycle.retries import RetryPolicies
from backwave_django.core.lifecycle.states import Cause, JobState
from backwave_django.jobs.observers import ObserverRegistry, observers
from backwave_django.jobs.payload.codec import decode, encode
from backwave_django.jobs.tags import OBSERVED_JOB_TAG
from backwave_django.models import FailureGroup, Job
from backwave_django.operations.trial_requeues import REQUEUE_REMAINING_JOB_TYPE
from backwave_django.store import default_store
from backwave_django.testing import Harness
from tests.support.builders import PUMP, claim_request

ONCE = backwave.Retry(max_attempts=1)
EVENTS: list[backwave.OutcomeEvent] = []
T0 = datetime(2040, 1, 1, tzinfo=UTC)


@backwave.job("observed.charge", aliases=("observed.pay",), retry=ONCE, tags={"team": "billing"})
def charge(order_id: int) -> int:
    """Fail for odd orders."""
    if order_id % 2:
        raise ValueError(f"no such order: {order_id}")
    return order_id


@backwave.job("observed.refund", retry=ONCE)
def refund() -> None:
    """Fail always."""
    raise ValueError("never")


@backwave.on_outcome("dead_lettered", jobs=["observed.*"])
@backwave.job("alerts.note", queue="alerts", retry=ONCE)
def note(event: backwave.OutcomeEvent, ctx: backwave.JobContext = backwave.context()) -> None:
    """Keep the event."""
    assert ctx.queue == "alerts"
    EVENTS.append(event)


@backwave.on_outcome("dead_lettered", "succeeded", jobs=charge)
@backwave.job("observed.also", retry=ONCE)
def also(event: backwave.OutcomeEvent) -> None:
    """Observe one type, under a name that another observer's pattern takes in; fail."""
    raise ValueError(event.state)


@pytest.fixture
def harness(db):
    EVENTS.clear()
    with Harness(raises=False) as opened:
        yield opened


def jobs_of(wire_name):
    return Job.objects.filter(wire_name=wire_name)


def test_loss_is_the_same_failure_whether_its_pump_reports_it_or_dies(harness):
    pay = backwave.job("observed.pay_once", at_most_once=True)(lambda: None)
    pay.enqueue()
    pay.enqueue()
    store, now = default_store(), harness.now
    retries = RetryPolicies(at_most_once=frozenset({pay.wire_name}))
    reported, _unreported = store.claim(claim_request(retries=retries), now=now).jobs
    loss = AttemptLost(lease_id=reported.lease_id, started_at=now)
    store.report([decide_outcome(loss, job=reported, signalled=None, now=now)], now=now)
    store.expire_dead_pump_leases(pumps=[PUMP], now=now)
    harness.run_until_idle()
    assert [event.error_class for event in EVENTS] == ["backwave_django.JobLost"] * 2
    assert list(FailureGroup.objects.values_list("fingerprint", flat=True)) == ["lost"]


def test_a_dead_letter_runs_its_observers_once_each(harness):
    handle = charge.options(tags={"order": 7}).enqueue(7)
    harness.run_until_idle()
    (event,) = EVENTS
    assert (event.job_id, event.wire_name, event.queue) == (handle.id, "observed.charge", "default")
    assert (event.state, event.cause) == (JobState.DEAD_LETTERED, Cause.FAILED)
    assert (event.attempt, event.run, event.error_class) == (1, 1, "ValueError")
    assert event.message == "no such order: 7"
    assert event.tags == {"team": "billing", "order": 7}
    assert event.finished_at == harness.now
    mark = {OBSERVED_JOB_TAG: str(handle.id)}
    assert jobs_of("alerts.note").get().tags == {"team": "billing", "order": 7, **mark}
    assert jobs_of("observed.also").count() == 1


def test_states_and_job_types_are_chosen(harness):
    charge.enqueue(2)
    refund.enqueue()
    harness.run_until_idle()
    assert [event.wire_name for event in EVENTS] == ["observed.refund"]
    assert jobs_of("observed.also").count() == 1, "of the success"


def test_ends_of_observers_are_not_observed(harness):
    charge.enqueue(7)
    harness.run_until_idle()
    assert jobs_of("observed.also").get().state == "dead_lettered"
    assert [event.wire_name for event in EVENTS] == ["observed.charge"]


def test_a_job_under_an_alias_is_of_its_type(harness):
    handle = charge.enqueue(7)
    Job.objects.filter(pk=handle.id).update(wire_name="observed.pay")
    harness.run_until_idle()
    assert [event.wire_name for event in EVENTS] == ["observed.pay"]
    assert jobs_of("observed.also").count() == 1


def test_an_observer_is_part_of_the_transaction_that_records_the_end(harness):
    handle = charge.enqueue(7)

    def take_back():
        with transaction.atomic():
            handle.cancel(actor="ada")
            raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        take_back()
    assert handle.refresh().state == "scheduled"
    assert Job.objects.count() == 1


def test_an_observer_can_be_called_like_any_function():
    event = backwave.OutcomeEvent(
        job_id=UUID(int=1),
        wire_name="observed.charge",
        queue="default",
        state=JobState.DEAD_LETTERED,
        cause=Cause.FAILED,
        attempt=1,
        run=1,
        finished_at=T0,
    )
    with pytest.raises(ValueError, match="dead_lettered"):
        also(event)


def test_a_bare_observer_is_a_job_type():
    @backwave.on_outcome("expired", jobs="nothing.here")
    @backwave.job("observing.bare")
    def bare(event: backwave.OutcomeEvent) -> None:
        """Observe nothing."""

    assert isinstance(bare, backwave.JobType)
    assert JobState.EXPIRED in observers.states


def ended(**options):
    values: dict[str, Any] = {
        "job_id": UUID(int=7),
        "wire_name": "observed.charge",
        "queue": "default",
        "state": JobState.DEAD_LETTERED,
        "cause": Cause.FAILED,
        "attempt": 1,
        "run": 1,
        "finished_at": T0,
    }
    return EndedJob(**(values | options))


def test_an_unknown_observer_of_another_process_is_known_by_its_mark():
    assert len(observers.jobs(ended(wire_name="observed.elsewhere"))) == 1
    marked = ended(wire_name="observed.elsewhere", tags=f'{{"{OBSERVED_JOB_TAG}":"x"}}')
    assert observers.jobs(marked) == ()


def test_observers_job_has_the_subject_of_the_observed_job():
    (job,) = observers.jobs(ended(wire_name="observed.elsewhere", about="shop.order:42"))
    assert job.about == "shop.order:42"


def test_unstorable_text_is_cleaned_and_cut():
    (job,) = observers.jobs(
        ended(wire_name="observed.refund", message="a\0b\ud800" + "x" * 5_000, error_class="E")
    )
    event = note.decode(job.payload, 1).kwargs["event"]
    assert event.message.startswith("a\\x00b\\ud800x")
    assert len(event.message) == 1_000


def test_empty_registry_has_no_observers():
    table = ObserverRegistry()
    assert table.states == frozenset()
    assert table.jobs(ended()) == ()


def test_events_come_back_as_they_went():
    event = backwave.OutcomeEvent(
        job_id=UUID(int=7),
        wire_name="observed.charge",
        queue="default",
        state=JobState.CANCELLED,
        cause=Cause.PARENT,
        attempt=3,
        run=None,
        finished_at=T0,
        error_class="builtins.ValueError",
        message="é",
        tags={"a": 1, "$b": True},
    )
    assert decode(encode(event, where="event")) == event


def test_events_of_a_newer_release_lose_unknown_fields():
    text = encode(
        backwave.OutcomeEvent(
            job_id=UUID(int=7),
            wire_name="w",
            queue="q",
            state=JobState.EXPIRED,
            cause=Cause.EXPIRED,
            attempt=1,
            run=None,
            finished_at=T0,
        ),
        where="event",
    )
    newer = text.replace('{"job_id"', '{"mood":"good","job_id"')
    assert newer != text
    assert decode(newer) == decode(text)


@pytest.mark.parametrize("states", [(), ("failed",), ("scheduled",), (7,)])
def test_only_ends_can_be_observed(states):
    with pytest.raises(backwave.InvalidOption, match="'dead_lettered', 'quarantined', 'expired'"):
        backwave.on_outcome(*states)


@pytest.mark.parametrize("jobs", [[], [""], [7], None])
def test_patterns_are_checked(jobs):
    with pytest.raises(backwave.InvalidOption, match="must be job names or job types"):
        backwave.on_outcome("expired", jobs=jobs)


def test_an_observer_takes_one_argument():
    with pytest.raises(backwave.InvalidDeclaration, match="takes one argument, the event"):

        @backwave.on_outcome("expired")
        @backwave.job("observing.two")
        def two(event: backwave.OutcomeEvent, more: int) -> None:
            """Take too much."""


def test_the_limit_of_an_observer_has_a_plain_key():
    limit = backwave.Limit("observing:*", 1, by=lambda event: event.queue)
    with pytest.raises(backwave.InvalidDeclaration, match="its limit needs one key"):

        @backwave.on_outcome("expired")
        @backwave.job("observing.limited", limit=limit)
        def limited(event: backwave.OutcomeEvent) -> None:
            """Be limited by what is not known."""


@pytest.fixture
def apart(monkeypatch):
    """Hide the observers of other tests."""
    for name, value in vars(ObserverRegistry()).items():
        monkeypatch.setattr(observers, name, value)


@pytest.mark.django_db
def test_observer_of_everything_does_not_observe_trials(apart):
    backwave.on_outcome("cancelled")(backwave.job("all.hear")(lambda event: event.attempt))
    with Harness() as harness:
        REQUEUE_REMAINING_JOB_TYPE.enqueue([], as_of="", actor={}, options={}).cancel(actor="ann")
        refund.enqueue().cancel(actor="ann")
        assert len(harness.enqueued("all.hear")) == 1


@pytest.mark.django_db
def test_observer_whose_tags_are_close_to_the_limit_runs(apart):
    full = {"full": "x" * 4_080}

    @backwave.job("tagged.work", tags=full)
    def work() -> None: ...

    @backwave.on_outcome("succeeded", jobs=work)
    @backwave.job("tagged.hear", tags=full)
    def hear(event: backwave.OutcomeEvent) -> None: ...

    with Harness() as harness:
        work.enqueue()
        assert harness.run_until_idle() == 2


def test_observer_with_a_share_is_refused(apart):
    @backwave.job("sharing.hear", share=lambda event: event.tags["tenant"])
    def hear(event: backwave.OutcomeEvent) -> None: ...

    with pytest.raises(backwave.InvalidDeclaration, match="remove share="):
        backwave.on_outcome("succeeded", jobs="sharing.work")(hear)


@pytest.mark.django_db
def test_observers_see_each_others_jobs_but_none_that_they_led_to(monkeypatch):
    for name, empty in (("_declared", ()), ("_states", frozenset()), ("_matching", {})):
        monkeypatch.setattr(observers, name, empty)
    seen = []

    @backwave.job("chained.relay")
    def relay():
        refund.enqueue()

    def observe(name, enqueue):
        def observer(event):
            seen.append((name, event.tags.get("backwave.observers")))
            assert len(seen) < 10
            enqueue()

        observer.__qualname__ = name
        backwave.on_outcome("dead_lettered")(backwave.job(name, retry=ONCE)(observer))

    observe("chained.a", relay.enqueue)
    observe("chained.b", lambda: backwave.chain(refund.s()).enqueue())
    with Harness(raises=False) as harness:
        refund.enqueue()
        harness.run_until_idle()
        assert set(seen) == {
            ("chained.a", None),
            ("chained.b", None),
            ("chained.a", "chained.b"),
            ("chained.b", "chained.a"),
        }
        assert len(seen) == 4
        assert refund.enqueue().id == Job.objects.get(state="scheduled", tags={}).pk


@backwave.job("looping.fail", retry=ONCE)
def fail_in_a_loop() -> None:
    raise ValueError("again")


@backwave.on_outcome("dead_lettered", jobs=fail_in_a_loop)
@backwave.job("looping.requeue")
def requeue_it(event: backwave.OutcomeEvent) -> None:
    if event.run < 26:
        backwave.JobHandle(event.job_id).requeue(actor="observer")


def test_observer_that_keeps_requeueing_its_job_is_logged(harness, caplog):
    handle = fail_in_a_loop.enqueue()
    harness.run_until_idle()
    assert [line for line in caplog.messages if "an observer requeued" in line] == [
        f"an observer requeued job {handle.id} after 25 attempts: make sure that this loop ends"
    ]


@pytest.mark.parametrize(("name", "observations"), [("observed.pay", 1), ("observed.p*", 0)])
def test_observer_that_names_a_former_name_follows_the_rename(harness, name, observations):
    @backwave.on_outcome("succeeded", jobs=[name])
    @backwave.job("alerts.of_former_name")
    def observe(event: backwave.OutcomeEvent) -> None:
        pass

    charge.enqueue(2)
    harness.run_until_idle()
    assert jobs_of("alerts.of_former_name").count() == observations
