"""Each way in which an attempt of a task can end, and what Backwave and Celery then say."""

from collections.abc import Callable
from contextlib import suppress
from threading import Event
from typing import NamedTuple

import pytest
from celery import Task, states
from celery.exceptions import Ignore, Reject, Retry
from django.utils import timezone

import backwave_django as backwave
from backwave_django.models import Job, Outcome
from backwave_django.monitor.health.alerts import compute_alerts
from tests.celery_broker.test_effects import declare, hang, note
from tests.support.celery.mill.work import NOTES, Jam
from tests.support.pumps.running import RunningNode
from tests.support.waiting import until


class Ending(NamedTuple):
    """A task's code, and the record after it has run."""

    code: Callable
    #: The error of each attempt, or else its kind.
    attempts: str
    #: The state of each job of the task. The observers of these states are called, once each.
    jobs: str
    celery_state: str
    options: dict = {}
    #: What happens to the job from outside.
    event: Callable = lambda _harness, _result: None


def fail_with(error):
    def code(_task):
        raise error()

    return code


def retry_once(**options):
    def code(task, **_changes):
        if not task.request.retries:
            raise task.retry(countdown=1, **options)

    return code


def retry_while_handling(**options):
    def code(task):
        try:
            raise Jam  # noqa: TRY301
        except Jam:
            task.retry(countdown=1, **options)

    return code


def retry_with_other_arguments(task, page=0):
    raise task.retry(kwargs={"page": page + 1}, exc=Jam(), countdown=1)


def retry_after_a_rejection(task):
    NOTES.append(task.request.delivery_info["redelivered"])
    if len(NOTES) == 1:
        raise Reject(requeue=True)
    retry_once(exc=Jam())(task)


def retry_and_return(task):
    if not task.request.retries:
        task.retry(countdown=1, throw=False)


def catch_the_retry(task):
    with suppress(Exception):
        if not task.request.retries:
            retry_while_handling()(task)


def retry_too_late_and_linger(task):
    try:
        retry_once(exc=Jam(), expires=0.95)(task)
    finally:
        Event().wait(0.1)  # The harness's clock stands still, so the retry comes no closer.


def retry_and_raise(task):
    try:
        if not task.request.retries:
            raise Jam  # noqa: TRY301
    except Jam:
        task.retry(countdown=1, throw=False)
        raise


def send_itself_again(task, *, is_first=True):
    if is_first:
        task.apply_async(kwargs={"is_first": False}, task_id=task.request.id)


def call_a_task_that_retries(task):
    declare(task.app, retry_while_handling(), bind=True)()


def apply_a_task_that_retries(task):
    declare(task.app, retry_while_handling(), bind=True).apply(throw=True)


def store_and_ignore(state, meta):
    def code(task):
        task.update_state(state=state, meta=meta)
        raise Ignore

    return code


def store_the_handled_error_and_ignore(task):
    try:
        raise Jam  # noqa: TRY301
    except Jam:
        store_and_ignore(states.FAILURE, JAM)(task)


def store_a_failure_and_return(task):
    task.update_state(state=states.FAILURE, meta=JAM)


def reject_once(task):
    if not task.request.delivery_info["redelivered"]:
        raise Reject(requeue=True)


def return_none(_task):
    pass


class Unprepared(Task):
    def before_start(self, *_):
        raise Jam


def kill_the_worker(harness, _result):
    harness.crash_pump()


def begin_and_hang(_task):
    NOTES.append("begun")
    hang()


def terminate(_pumps, result):
    until(lambda: NOTES)
    result.revoke(terminate=True)


JAM = {"exc_type": "Jam", "exc_message": [], "exc_module": Jam.__module__}
DEAD = "dead_lettered"
ENDINGS = {
    "returns": Ending(return_none, "succeeded", "succeeded", "SUCCESS"),
    "raises": Ending(fail_with(Jam), "Jam", DEAD, "FAILURE"),
    "raises what it throws": Ending(fail_with(Jam), "Jam", DEAD, "FAILURE", {"throws": (Jam,)}),
    "exits": Ending(fail_with(SystemExit), "SystemExit", DEAD, "FAILURE"),
    "has a hook that raises": Ending(return_none, "Jam", DEAD, "FAILURE", {"base": Unprepared}),
    "returns what cannot be stored": Ending(lambda _task: object(), "EncodeError", DEAD, "FAILURE"),
    "retries with an error": Ending(retry_once(exc=Jam()), "Jam succeeded", "succeeded", "SUCCESS"),
    "retries without an error": Ending(retry_once(), "Retry succeeded", "succeeded", "SUCCESS"),
    "retries while it handles an error": Ending(
        retry_while_handling(), "Jam MaxRetriesExceededError", DEAD, "FAILURE", {"max_retries": 1}
    ),
    "retries with other arguments": Ending(
        retry_with_other_arguments, "Jam Jam Jam Jam", DEAD, "FAILURE"
    ),
    "retries with other options": Ending(
        retry_once(exc=Jam(), priority=3, time_limit=9, expires=99, headers={"shift": "late"}),
        *("Jam succeeded", "succeeded", "SUCCESS"),
    ),
    "retries more often than max_retries": Ending(
        *(fail_with(Jam), "Jam Jam Jam Jam Jam Jam", DEAD, "FAILURE"),
        {"autoretry_for": (Jam,), "retry_kwargs": {"max_retries": 5, "countdown": 1}},
    ),
    "retries after a redelivery": Ending(
        retry_after_a_rejection, "snoozed Jam succeeded", "succeeded", "SUCCESS"
    ),
    "retries after its worker was killed": Ending(
        *(retry_once(exc=Jam()), "JobLost Jam succeeded", "succeeded", "SUCCESS"),
        *({"acks_late": True}, kill_the_worker),
    ),
    "retries too late": Ending(retry_once(exc=Jam(), expires=0.5), "Jam expired", DEAD, "REVOKED"),
    "retries too late, and lingers": Ending(
        retry_too_late_and_linger, "Jam expired", DEAD, "REVOKED"
    ),
    "retries under another ID": Ending(
        retry_once(exc=Jam(), task_id="other"),
        "cancelled succeeded",
        "cancelled succeeded",
        "RETRY",
    ),
    "sends a retry, and returns": Ending(
        retry_and_return, "Retry succeeded", "succeeded", "SUCCESS"
    ),
    "catches its own Retry": Ending(catch_the_retry, "Jam succeeded", "succeeded", "SUCCESS"),
    "sends a retry, and raises": Ending(retry_and_raise, "Jam succeeded", "succeeded", "SUCCESS"),
    "sends itself again": Ending(
        send_itself_again, "succeeded succeeded", "succeeded succeeded", "SUCCESS"
    ),
    "raises Retry without sending one": Ending(fail_with(Retry), "Retry", DEAD, "RETRY"),
    "calls a task that retries": Ending(call_a_task_that_retries, "Jam", DEAD, "RETRY"),
    "applies a task that retries": Ending(apply_a_task_that_retries, "Jam", DEAD, "RETRY"),
    "is ignored": Ending(fail_with(Ignore), "succeeded", "succeeded", "PENDING"),
    "stores a success, and is ignored": Ending(
        store_and_ignore(states.SUCCESS, 1), "succeeded", "succeeded", "SUCCESS"
    ),
    "stores an error, and is ignored": Ending(
        store_and_ignore(states.FAILURE, Jam()), "Jam", DEAD, "FAILURE"
    ),
    "stores a failure, and is ignored": Ending(
        store_and_ignore(states.FAILURE, JAM), "Ignore", DEAD, "FAILURE"
    ),
    "stores the handled error, and is ignored": Ending(
        store_the_handled_error_and_ignore, "Jam", DEAD, "FAILURE"
    ),
    "stores a failure, and returns": Ending(
        store_a_failure_and_return, "succeeded", "succeeded", "SUCCESS"
    ),
    "replaces itself": Ending(
        lambda task: task.replace(task.app.tasks["forge.note"].s()),
        *("succeeded", "succeeded", "SUCCESS"),
    ),
    "is rejected": Ending(fail_with(Reject), "Reject", DEAD, "FAILURE"),
    "is rejected and requeued": Ending(reject_once, "snoozed succeeded", "succeeded", "SUCCESS"),
    "has a message that is not accepted": Ending(
        return_none, "ContentDisallowed", DEAD, "FAILURE", {"serializer": "pickle"}
    ),
    "is revoked": Ending(
        return_none, "cancelled", "cancelled", "REVOKED", event=lambda _, result: result.revoke()
    ),
    "expires": Ending(return_none, "expired", "expired", "REVOKED", {"expires": -1}),
    "loses its worker": Ending(return_none, "JobLost", DEAD, "FAILURE", event=kill_the_worker),
    "loses its worker, with acks_late": Ending(
        *(return_none, "JobLost succeeded", "succeeded", "SUCCESS"),
        *({"acks_late": True}, kill_the_worker),
    ),
}
#: The harness cannot interrupt a task, so these need real pumps.
INTERRUPTIONS = {
    "reaches its soft limit": Ending(
        begin_and_hang, "SoftTimeLimitExceeded", DEAD, "FAILURE", {"soft_time_limit": 0.05}
    ),
    "reaches its hard limit": Ending(
        begin_and_hang, "JobTimedOut", DEAD, "FAILURE", {"time_limit": 0.2}
    ),
    "is terminated": Ending(begin_and_hang, "cancelled", "cancelled", "REVOKED", event=terminate),
}


def send(app, ending):
    """Send an ending's task. Return its result, and the list of states that an observer sees."""
    observed = []

    @backwave.on_outcome("succeeded", DEAD, "cancelled", "expired", jobs="celery:forge.work")
    @backwave.job("observe")
    def observe(event):
        observed.append(event.state)

    def work(self, **arguments):
        return ending.code(self, **arguments)

    declare(app, note)
    return declare(app, work, bind=True, **ending.options).delay(), observed


def assert_ending(ending, result, observed, *, now):
    jobs = Job.objects.filter(wire_name="celery:forge.work").order_by("id")
    attempts = Outcome.objects.filter(job__in=jobs).order_by("id")
    assert {
        "attempts": [(each.error_class or each.kind).rpartition(".")[2] for each in attempts],
        "jobs": [job.state for job in jobs],
        "observed": observed,
        "has alert": "failing" in {alert.code for alert in compute_alerts(clock=now)},
        "celery": result.backend.get_state(result.id),
    } == {
        "attempts": ending.attempts.split(),
        "jobs": ending.jobs.split(),
        "observed": ending.jobs.split(),
        "has alert": ending.jobs == DEAD,
        "celery": ending.celery_state,
    }


@pytest.mark.parametrize("name", ENDINGS)
def test_an_ending_has_its_state_failure_alert_and_observers(make_app, harness, name):
    ending = ENDINGS[name]
    result, observed = send(make_app(), ending)
    ending.event(harness, result)
    harness.advance(minutes=5)
    assert_ending(ending, result, observed, now=harness.now)


@pytest.mark.parametrize("name", INTERRUPTIONS)
def test_an_interruption_has_its_state_failure_alert_and_observers(
    make_app, transactional_db, name
):
    ending = INTERRUPTIONS[name]
    result, observed = send(make_app(), ending)
    with RunningNode(QUEUES=["default"]) as pumps:
        ending.event(pumps, result)
        until(lambda: observed and result.ready())
    assert_ending(ending, result, observed, now=timezone.now())


def test_retry_that_returns_is_not_confused_with_the_next_step_of_its_chain(make_app, harness):
    def work(self, step):
        NOTES.append((step, self.request.retries))
        if step == "first":
            retry_and_return(self)

    task = declare(make_app(), work, bind=True)
    (task.si("first") | task.si("second")).delay()
    harness.advance(minutes=5)
    # As on Redis, the chain goes on after each return.
    assert sorted(NOTES) == [("first", 0), ("first", 1), ("second", 0), ("second", 0)]
    assert Outcome.objects.filter(kind="failed").count() == 1
