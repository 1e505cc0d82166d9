"""``argsrepr`` and ``kwargsrepr`` hide the arguments of a task from operators."""

import logging
import traceback

import pytest
from celery import signals
from django.urls import reverse

from backwave_django.celery_broker.messages import Message
from backwave_django.jobs.payload.extended_types import MASK
from backwave_django.models import Job
from backwave_django.testing import Harness
from tests.support.celery.mill import work
from tests.support.pumps.running import RunningNode
from tests.support.waiting import until


@pytest.fixture
def harness(app, db):
    with Harness(raises=False) as harness:
        yield harness


def shown(client, *words):
    job = Job.objects.earliest("id")
    urls = [reverse("admin:backwave_job_changelist")]
    urls.append(reverse("admin:backwave_job_change", args=[job.pk]))
    pages = "".join(client.get(url).text for url in urls)
    return [word for word in words if word in pages]


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({}, ["barley", "spelt"]),
        ({"argsrepr": "(***)"}, ["spelt"]),
        ({"kwargsrepr": ""}, ["barley"]),
        ({"argsrepr": "***", "kwargsrepr": "***"}, []),
        ({"argsrepr": "***", "compression": "gzip"}, []),
    ],
    ids=str,
)
def test_the_admin_masks_what_the_sender_hides(harness, admin_client, options, expected):
    result = work.add.apply_async([("barley", {1: 2})], {"y": ["spelt"]}, **options)
    assert shown(admin_client, "barley", "spelt") == expected
    assert result.get() == ["barley", {"1": 2}, "spelt"]


def test_a_receiver_hides_the_arguments_of_each_task(harness, admin_client):
    def hide(headers, **_):
        headers["argsrepr"] = "***"

    signals.before_task_publish.connect(hide)
    try:
        work.echo.delay("barley")
    finally:
        signals.before_task_publish.disconnect(hide)
    assert shown(admin_client, "barley", "mill.echo") == ["mill.echo"]


def test_a_retry_of_a_hidden_task_is_the_same_job(harness, admin_client):
    work.stubborn.apply_async(kwargs={"throw": "barley"}, kwargsrepr="***")
    harness.advance(hours=1)
    assert (Job.objects.get().spent, shown(admin_client, "barley")) == (3, [])


@pytest.mark.parametrize("options", [{}, {"kwargsrepr": "***"}], ids=str)
def test_a_retry_that_changes_the_message_keeps_the_mask(harness, admin_client, options):
    work.stubborn.apply_async(kwargs={"throw": "barley", "priority": 3}, **options)
    harness.advance(hours=1)
    retry = Job.objects.get(wire_name="celery:mill.stubborn")
    page = admin_client.get(reverse("admin:backwave_job_change", args=[retry.pk])).text
    assert ("barley" in page) == (not options)


@pytest.mark.parametrize("options", [{}, {"argsrepr": "***"}], ids=str)
def test_the_report_of_a_failure_has_no_hidden_variables(harness, caplog, monkeypatch, options):
    variables = []

    def note(record):
        if record.name == "backwave.job" and record.exc_info:
            frames = traceback.walk_tb(record.exc_info[1].__traceback__)
            variables.extend(repr(frame.f_locals) for frame, _line in frames)

    monkeypatch.setattr(caplog.handler, "emit", note)
    work.jam.apply_async(["barley"], **options)
    harness.run_until_idle()
    assert (bool(variables), "barley" in str(variables)) == (True, not options)


def test_active_hides_the_arguments_if_it_is_asked_to(app, transactional_db, tmp_path):
    gate, inspect = tmp_path / "gate", app.control.inspect()
    with RunningNode(QUEUES=["default"]):
        try:
            result = work.grind.apply_async([str(gate)], argsrepr="***")
            until(lambda: result.state == "PROGRESS")
            answers = [inspect.active(safe=each).popitem()[1][0]["args"] for each in (True, False)]
        finally:
            gate.touch()
    assert answers == ["***", [str(gate)]]


@pytest.mark.parametrize("how", [{"serializer": "pickle"}, {"compression": "gzip"}], ids=str)
@pytest.mark.parametrize(("name", "expected"), [("y", ["spelt"]), ("password", [])])
def test_undecoded_arguments_show_their_text_without_secrets(
    harness, admin_client, how, name, expected
):
    app = work.add.app
    app.send_task(work.add.name, ["barley"], {name: "spelt"}, **how)
    assert shown(admin_client, "not decoded", "barley", "spelt") == ["not decoded", *expected]


@pytest.mark.parametrize("options", [{}, {"argsrepr": "***"}], ids=str)
def test_a_message_that_is_stored_again_hides_what_it_hid(harness, admin_client, options):
    work.echo.apply_async(["barley"], **options)
    Job.objects.update(payload=Message.from_payload(Job.objects.get().payload).to_payload(["x"]))
    assert shown(admin_client, "barley") == ([] if options else ["barley"])


@pytest.mark.parametrize("how", [{}, {"serializer": "pickle"}, {"compression": "gzip"}], ids=str)
@pytest.mark.parametrize(("header", "visible"), [("argsrepr", "spelt"), ("kwargsrepr", "barley")])
def test_a_hidden_argument_is_masked_where_an_error_quotes_it(
    make_app, transactional_db, admin_client, caplog, *, how, header, visible
):
    @make_app(accept_content=["json", "pickle"]).task(name="forge.refuse", shared=False)
    def refuse(order, *, instead):
        logging.getLogger(__name__).warning("no %s or %s", order["grain"], instead)
        raise ValueError(f"no {order} or {instead}")

    refuse.apply_async([{"grain": "barley"}], {"instead": "spelt"}, **how | {header: "***"})
    with RunningNode(QUEUES=["default"]):
        until(Job.objects.filter(state="dead_lettered").exists)
    assert shown(admin_client, "barley", "spelt") == [visible]
    reports = [each for each in caplog.records if each.name != __name__]
    text = "".join(map(logging.Formatter().format, reports))
    assert [word for word in ("barley", "spelt") if word in text] == [visible]


def test_an_argument_that_the_senders_text_shows_is_not_masked(make_app, db, caplog):
    @make_app().task(name="forge.log_in", shared=False)
    def log_in(**fields):
        raise ValueError(" ".join(map(str, fields.values())))

    visible = {"user": "margaret", "account": 470011}
    hidden = {"phrase": "garet", "code": 7001, "answers": ["barley"]}
    with Harness(raises=False) as harness:
        log_in.apply_async(
            kwargs=visible | hidden, kwargsrepr=repr(visible | dict.fromkeys(hidden, "..."))
        )
        harness.run_until_idle()
    assert f"ValueError: margaret 470011 {MASK} {MASK} ['{MASK}']" in caplog.text
