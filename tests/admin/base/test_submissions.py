"""A form acts once for each set of values, also while its first request still runs."""

from concurrent.futures import ThreadPoolExecutor
from copy import copy
from threading import Event

import pytest
from django.db import connections
from django.db.models.signals import post_save
from django.urls import reverse

from backwave_django.models import Job, Limit, OperatorAction
from backwave_django.models.submission import Submission
from tests.support.admin.forms import Form, log_in
from tests.support.admin.job_list import LIST, many
from tests.support.waiting import PATIENCE_SECONDS

pytestmark = pytest.mark.slow

LIMIT = reverse("admin:backwave_queue_limit", args=["mail"])


@pytest.fixture
def on_summary(request):
    """Return a function that has a receiver called whenever a bulk action saves its summary."""

    def connect(receiver):
        post_save.connect(receiver, sender=OperatorAction, weak=False)
        request.addfinalizer(lambda: post_save.disconnect(receiver, sender=OperatorAction))

    return connect


@pytest.mark.django_db(transaction=True)
def test_second_request_waits_for_the_result_of_the_first(on_summary, monkeypatch):
    # With several batches, two requests that both acted would share the jobs.
    monkeypatch.setattr("backwave_django.core.bounds.MAX_BATCH", 2)
    many(5)
    first = Form.for_jobs(log_in("maria"), LIST, "cancel")
    second = copy(first)
    second.client = log_in("maria")
    is_acting, has_looked = Event(), Event()

    def hold(**_):
        is_acting.set()
        assert has_looked.wait(PATIENCE_SECONDS)

    def note_look(execute, sql, *args):
        result = execute(sql, *args)
        if "backwave_" in sql:
            has_looked.set()
        return result

    def send_first():
        try:
            return first.send()
        finally:
            connections.close_all()

    on_summary(hold)
    with ThreadPoolExecutor(1) as thread:
        first_result = thread.submit(send_first)
        assert is_acting.wait(PATIENCE_SECONDS)
        with connections["default"].execute_wrapper(note_look):
            assert second.send() == first_result.result() == "Cancelled 5 jobs."
    assert OperatorAction.objects.filter(target_kind="jobs").count() == 1


@pytest.mark.django_db
def test_other_values_are_a_new_action():
    form = Form(log_in("maria"), LIMIT)
    for number in (5, 7):
        assert form.send(number=number, reason="x") == "Changed the limit of queue mail."
        assert Limit.objects.get().limit == number
    Form(log_in("bob"), LIMIT).send(number=1, reason="x")
    assert form.send(number=9, reason="x").startswith("bob got there first")


@pytest.mark.django_db
def test_old_result_is_not_passed_off_as_a_new_action():
    form = Form(log_in("maria"), LIMIT)
    form.send(number=5, reason="x")
    Form(log_in("bob"), LIMIT).send(number=1, reason="x")
    assert form.send(number=5, reason="x") == (
        "You have already sent this form, so it did not act again. Its result: "
        "Changed the limit of queue mail."
    )
    assert Limit.objects.get().limit == 1


@pytest.mark.django_db
def test_record_of_a_deletion_does_not_name_the_customer():
    many(2, state="succeeded", about="shop.customer:4711")
    url = f"{LIST}?about=shop.customer:4711"
    form = Form.for_jobs(log_in("maria"), url, "delete")
    for _click in range(2):
        assert form.post(number=2, reason="x").redirect_chain == [(url, 302)]
    assert "shop.customer" not in Submission.objects.get().result


@pytest.mark.django_db
def test_result_is_shown_once_if_the_browser_has_kept_the_first_response():
    form = Form(log_in("maria"), LIMIT)
    form.client.post(LIMIT, form.values | {"number": 5, "reason": "x"})
    assert form.send(number=5, reason="x") == "Changed the limit of queue mail."


@pytest.mark.django_db
@pytest.mark.parametrize("batches_done", [0, 1])
def test_failed_request_can_be_repeated_unless_it_has_changed_something(
    on_summary, monkeypatch, batches_done
):
    monkeypatch.setattr("backwave_django.core.bounds.MAX_BATCH", 2)
    many(4)
    form = Form.for_jobs(log_in("maria"), LIST, "cancel")
    failures = [RuntimeError("the request breaks off")]

    def fail_once(instance, **_):
        if failures and sum(instance.after.values()) > 2 * batches_done:
            raise failures.pop()

    on_summary(fail_once)
    with pytest.raises(RuntimeError):
        form.send()
    assert ("was interrupted" if batches_done else "Cancelled 4 jobs.") in form.send()
    assert Job.objects.filter(state="cancelled").count() == (2 if batches_done else 4)
