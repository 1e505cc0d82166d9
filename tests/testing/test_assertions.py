from unittest.mock import ANY

import pytest
from cryptography.fernet import Fernet
from django.db import transaction
from django.tasks import task
from django.test import TestCase

import backwave_django as backwave
from backwave_django.testing import Harness
from testproject.bench.models import Row


@backwave.job("asserted.send")
def send(order, lines=(), *more, copy=False, **rest): ...


@task
def send_task(order, lines=(), *more, copy=False, **rest): ...


@pytest.fixture
def harness(db):
    with Harness() as harness:
        yield harness


@pytest.mark.parametrize("job", [send, send_task], ids=["job", "task"])
def test_arguments_match_by_position_or_name(harness, job):
    transaction.on_commit(lambda: job.enqueue(7, ({"row": 8},), 9, note="a"))
    assert harness.assert_enqueued(job).record.queue == "default"
    harness.assert_enqueued(job, order=7, note="a", copy=False)
    harness.assert_enqueued(job, Row(pk=7), ({"row": Row(pk=8)},), 9)
    harness.assert_enqueued(job, ANY, [ANY])
    harness.assert_not_enqueued(job, 7, [], note="a")
    harness.assert_not_enqueued(job, 7, ANY, 10)
    harness.assert_not_enqueued(job, other=ANY)
    for args in ((), (job,), (job, 7)):
        with pytest.raises(AssertionError, match=r"found 1:\n  .*\(order=7"):
            harness.assert_not_enqueued(*args)


def test_failure_shows_the_nearest_jobs_first(harness):
    send_task.enqueue(1, copy=True)
    send.enqueue_many([{"order": 3}, {"order": 2, "copy": True}])
    with pytest.raises(AssertionError) as caught:
        harness.assert_enqueued(send, 1, copy=True)
    assert str(caught.value).splitlines() == [
        "asserted.send(order=1, copy=True) is not enqueued. Closest waiting jobs:",
        "  asserted.send(order=2, copy=True)",
        "  asserted.send(order=3)",
        f"  {__name__}.send_task(order=1, copy=True)",
    ]


def test_secrets_are_compared_but_not_shown(harness, settings, monkeypatch):
    settings.BACKWAVE = {"SECRET_KEYS": [Fernet.generate_key()]}
    monkeypatch.setattr(send, "secret", ("order",))
    send.enqueue("hunter2")
    harness.assert_enqueued(send, "hunter2")
    with pytest.raises(AssertionError, match=r"order='\*+'") as caught:
        harness.assert_enqueued(send, "hunter3")
    assert "hunter" not in str(caught.value)


def test_misspelled_job_or_argument_is_an_error(harness):
    with pytest.raises(backwave.UnknownJobType):
        harness.assert_not_enqueued("asserted.sent")
    with pytest.raises(TypeError, match="multiple values"):
        harness.assert_not_enqueued(send, 1, order=1)


class InTestCase(TestCase):
    def test_rolled_back_job_is_not_enqueued(self):
        harness = self.enterContext(Harness())
        with transaction.atomic():
            send.enqueue(1)
            send.on_commit(2)
            transaction.set_rollback(True)
        harness.assert_not_enqueued()
        handle = send.on_commit(3)
        assert harness.assert_enqueued(send, 3) == handle

    def test_callback_from_before_the_harness_is_named(self):
        transaction.on_commit(lambda: send.enqueue(1))
        with Harness() as harness, pytest.raises(AssertionError, match="before it was opened"):
            harness.assert_enqueued(send)


@backwave.job("asserted.parent")
def parent():
    send.enqueue("ada")


def test_arguments_of_a_call_are_compared(harness):
    handle = send.enqueue("ada", copy=True)
    assert harness.assert_enqueued(send.s("ada")) == handle
    assert [record.id for record in harness.enqueued(send.s("ada"))] == [handle.id]
    for other in (send.s("bob"), send.s("ada", copy=False)):
        harness.assert_not_enqueued(other)
        assert harness.enqueued(other) == []
        with pytest.raises(AssertionError, match="is not enqueued"):
            harness.assert_enqueued(other)


def test_options_and_arguments_that_would_be_ignored_warn(harness):
    send.enqueue("ada")
    for job in (send.options(queue="mail"), send.options(delay=5).s("ada")):
        with pytest.warns(UserWarning, match="does not compare options"):
            harness.assert_enqueued(job)
    with pytest.warns(UserWarning, match="applies to all jobs of asserted.send"):
        harness.fail_next(send.s("bob"))


def test_not_enqueued_warns_if_the_job_has_run(harness):
    parent.enqueue()
    harness.run_until_idle()
    harness.assert_not_enqueued()
    harness.assert_not_enqueued(send, "bob")
    with pytest.warns(UserWarning, match="assert_never_ran") as caught:
        harness.assert_not_enqueued(send)
    assert caught[0].filename == __file__


def test_negative_assertions_warn_of_arguments_that_differ_only_in_type(harness):
    send.enqueue([1])
    with pytest.warns(UserWarning, match="only in the types") as caught:
        harness.assert_not_enqueued(send, ["1"])
    assert caught[0].filename == __file__
    harness.run_until_idle()
    with pytest.warns(UserWarning, match="only in the types"):
        harness.assert_never_ran(send, ["1"])


def test_enqueued_warns_of_a_misspelt_name(harness):
    with pytest.warns(UserWarning, match="no job type has the name 'asserted.sned'"):
        assert harness.enqueued("asserted.sned") == []


def test_jobs_that_ran_are_known_after_they_are_deleted(harness):
    handle = parent.enqueue()
    with pytest.warns(UserWarning, match="has not run, but it is due"):
        harness.assert_never_ran(parent)
    harness.run_until_idle()
    assert harness.assert_ran(parent) == handle
    harness.assert_ran(send.s("ada")).delete(actor="maria", reason="request 881")
    harness.assert_never_ran(send, "bob")
    with pytest.raises(AssertionError, match=r"1 did:\n  asserted.send\(order='ada'\)"):
        harness.assert_never_ran(send)
    with pytest.raises(AssertionError, match=r"has not run. .*\n  asserted.send\(order='ada'\)"):
        harness.assert_ran(send, "bob")
