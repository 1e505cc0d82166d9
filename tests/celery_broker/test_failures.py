"""A task's failure calls each errback once, and is logged as Celery logs it."""

import logging

import pytest
from celery import Task, chord, exceptions, group
from django.contrib.auth.models import Group
from django.db import transaction
from kombu.exceptions import OperationalError

from backwave_django.models import Job
from tests.celery_broker.test_effects import declare, fail, hang, note
from tests.support.celery.mill.work import NOTES, Jam
from tests.support.pumps.running import RunningNode
from tests.support.waiting import until

BACKENDS = ["backwave://", "cache+memory://", "disabled"]


class Refusal(exceptions.Reject):
    pass


class DeepJam(Jam):
    pass


def errback(request, error, traceback):
    NOTES.append("errback")


def broken_errback(request, error, traceback):
    NOTES.append("broken")
    raise OperationalError("the pager is down")


def states_of_jobs(name):
    return list(Job.objects.filter(wire_name=name).values_list("state", flat=True))


def logged_errors(caplog):
    return [str(each.exc_info[1]) for each in caplog.records if each.exc_info]


@pytest.mark.filterwarnings("ignore:task_allow_error_cb_on_chord_header")
@pytest.mark.parametrize("backend", ["backwave://", "cache+memory://"])
@pytest.mark.parametrize("is_last", [False, True], ids=["bad first", "bad last"])
@pytest.mark.parametrize("body", ["chain", "long chain", "chain to group", "task"])
def test_a_failed_member_calls_the_errback_of_a_canvas_once(
    make_app, harness, backend, is_last, body
):
    def follow(*_):
        pass

    app = make_app(result_backend=backend)
    bad, good, on_error = (declare(app, each) for each in (fail, note, errback))
    step = declare(app, follow).s
    rest = {
        "chain": [step(), step()],
        "long chain": [step(), step(), step()],
        "chain to group": [step(), group(step(), step()), step()],
        "task": [step()],
    }[body]
    canvas = group(*[bad.s(), good.s("good")][:: -1 if is_last else 1])
    for each in rest:
        canvas |= each
    result = canvas.on_error(on_error.s()).delay()
    harness.advance(hours=1)
    assert sorted(NOTES) == ["errback", "good"]
    assert states_of_jobs("celery:forge.note") == ["succeeded"]
    assert states_of_jobs("celery:forge.follow") == []
    with pytest.raises((Jam, exceptions.ChordError)):
        result.get(timeout=1)


@pytest.mark.parametrize("backend", BACKENDS)
def test_an_errback_that_raises_for_a_killed_task_is_logged_and_not_repeated(
    make_app, harness, caplog, backend
):
    app = make_app(result_backend=backend)
    broken, other, sent = (declare(app, each) for each in (broken_errback, errback, note))
    declare(app, fail).apply_async(link_error=[broken.s(), other.s(), sent.si("sent")])
    harness.crash_pump()
    harness.advance(hours=1)
    assert NOTES == ["broken", "errback", "sent"]
    assert logged_errors(caplog).count("the pager is down") == 1
    assert states_of_jobs("backwave.celery_end") == ["succeeded"]


def test_an_errback_that_raises_for_a_failed_task_is_not_repeated(make_app, harness):
    app = make_app()
    result = declare(app, fail).apply_async(link_error=declare(app, broken_errback).s())
    harness.advance(hours=1)
    assert (NOTES, type(result.result)) == (["broken"], Jam)


def test_an_errback_that_raises_for_a_killed_member_of_a_chord_is_logged(make_app, harness, caplog):
    app = make_app()
    body = declare(app, note).s().on_error(declare(app, broken_errback).s())
    chord([declare(app, fail).s()], body).delay()
    harness.crash_pump()
    harness.advance(hours=1)
    assert (NOTES, logged_errors(caplog).count("the pager is down")) == (["broken"], 1)


def test_an_errback_whose_query_fails_does_not_stop_the_next(make_app, harness):
    def clumsy_errback(request, error, traceback):
        NOTES.append("clumsy")
        with transaction.atomic():
            Group.objects.bulk_create([Group(name="twice"), Group(name="twice")])

    app = make_app()
    errbacks = [declare(app, clumsy_errback).s(), declare(app, note).si("sent")]
    declare(app, fail).apply_async(link_error=errbacks)
    harness.crash_pump()
    harness.advance(hours=1)
    assert NOTES == ["clumsy", "sent"]


@pytest.mark.parametrize("culprit", ["errback", "hook"])
def test_what_raises_after_a_hard_limit_is_not_repeated(make_app, transactional_db, culprit):
    class Clumsy(Task):
        def on_failure(self, *_):
            raise Jam

    app = make_app()
    task = declare(app, hang, time_limit=0.2, base=Clumsy if culprit == "hook" else Task)
    task.apply_async(link_error=declare(app, errback if culprit == "hook" else broken_errback).s())
    reports = Job.objects.filter(wire_name="backwave.celery_end")
    with RunningNode(QUEUES=["default"]):
        until(lambda: reports.exclude(run=0).exclude(state="leased").exists())
    assert (len(NOTES), reports.get().state) == (1, "succeeded")


@pytest.mark.parametrize("backend", BACKENDS)
def test_a_failure_to_publish_an_errback_is_retried(make_app, harness, backend):
    outages = [OperationalError("the broker is down")]

    class Unreachable(Task):
        def apply_async(self, *args, **options):
            if outages:
                raise outages.pop()
            return super().apply_async(*args, **options)

    app = make_app(result_backend=backend)
    declare(app, fail).apply_async(link_error=declare(app, note, base=Unreachable).si("sent"))
    harness.crash_pump()
    harness.advance(hours=1)
    assert (outages, NOTES) == ([], ["sent"])


@pytest.mark.parametrize("backend", BACKENDS)
@pytest.mark.parametrize("ignores", [False, True], ids=["stored", "ignored"])
@pytest.mark.parametrize("error", [exceptions.Reject, Refusal])
def test_a_rejected_task_calls_its_errbacks_once(make_app, harness, backend, ignores, error):
    def refuse():
        raise error("no", requeue=False)

    app = make_app(result_backend=backend)
    errbacks = [declare(app, errback).s(), declare(app, note).si("sent")]
    declare(app, refuse, ignore_result=ignores).apply_async(link_error=errbacks)
    harness.advance(hours=1)
    assert (NOTES, states_of_jobs("celery:forge.refuse")) == (
        ["errback", "sent"],
        ["dead_lettered"],
    )


@pytest.mark.parametrize(
    ("options", "level"),
    [
        ({"throws": (Jam,)}, "INFO"),
        ({"throws": DeepJam}, "INFO"),
        ({"throws": (Jam,), "autoretry_for": (Jam,), "max_retries": 1}, "INFO"),
        ({"throws": (KeyError,)}, "ERROR"),
        ({}, "ERROR"),
    ],
    ids=["base class", "no tuple", "after retries", "other", "none"],
)
def test_an_error_in_throws_is_logged_as_expected(make_app, harness, caplog, options, level):
    def sell():
        raise DeepJam("sold out")

    caplog.set_level(logging.INFO)
    declare(make_app(), sell, **options).delay()
    harness.advance(hours=1)
    (line,) = (each for each in caplog.records if "no further attempt" in each.getMessage())
    assert (line.levelname, bool(line.exc_info)) == (level, level == "ERROR")
    assert max(each.levelno for each in caplog.records) == line.levelno
    assert states_of_jobs("celery:forge.sell") == ["dead_lettered"]


def test_a_throws_that_celery_cannot_use_only_fails_its_task(make_app, harness):
    declare(make_app(), fail, throws=[Jam]).delay()
    harness.advance(hours=1)
    assert states_of_jobs("celery:forge.fail") == ["dead_lettered"]
