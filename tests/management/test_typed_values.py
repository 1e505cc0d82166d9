"""A typed value selects what the clean value does, and a stored text cannot act on a terminal."""

import json
import logging
from datetime import UTC, datetime, timedelta
from io import BytesIO, StringIO, TextIOWrapper
from zoneinfo import ZoneInfo

import pytest
from django.core.management import call_command
from django.core.management.base import CommandError
from django.utils import timezone
from hypothesis import strategies as st

import backwave_django as backwave
from backwave_django import monitor, operations, views
from backwave_django.admin.display.cells import format_exact_time
from backwave_django.core.actions import Actor
from backwave_django.core.errors import InvalidOption
from backwave_django.jobs.enqueue.about import format_about_subject, normalize_about_query
from backwave_django.jobs.enqueue.options import NO_OPTIONS
from backwave_django.jobs.payload.documents import read_json
from backwave_django.logs import SafeLogger
from backwave_django.models import Job, Limit, Queue
from testproject.shop.models import Order
from tests.support.core.spellings import seeded, typed
from tests.support.factories import T0, JobFactory, LimitFactory, QueueFactory

FORGED = "a\x1b[2J\n* Forged"
SHOWN = r"a\x1b[2J\n* Forged"


def run(*arguments):
    """Return what a command prints to both streams."""
    out = StringIO()
    call_command(*map(str, arguments), stdout=out, stderr=out)
    return out.getvalue()


@seeded
def test_a_time_is_read_as_the_admin_and_iso_8601_write_it(data):
    zone = ZoneInfo(data.draw(st.sampled_from(["Asia/Tokyo", "America/Chicago", "Asia/Dubai"])))
    at = T0 + timedelta(minutes=data.draw(st.integers(0, 10**6)))
    with timezone.override(zone):
        for text in (at.astimezone(zone).isoformat(), *format_exact_time(at).split(", ")):
            assert (
                monitor.parse_datetime_or_age(typed(data, text), option="x", now=T0, zone=zone)
                == at
            )


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("2026-11-01 01:30", "skip or repeat this time"),
        ("2026-03-08 02:30", "skip or repeat this time"),
        ("2026-03-08 02:30 Mars", "Mars is not a time zone"),
        ("01/02/2026", "use how long ago"),
        ("9999-12-31 23:59", "year 1 to 9999"),
    ],
)
def test_an_ambiguous_time_is_refused(text, cause):
    with pytest.raises(InvalidOption, match=cause):
        monitor.parse_datetime_or_age(text, option="x", now=T0, zone=ZoneInfo("America/Chicago"))


@seeded
def test_ids_subjects_and_options_are_read_as_they_are_printed(data):
    job_id, key = data.draw(st.uuids()), data.draw(st.integers(0, 10**9))
    assert backwave.JobHandle(typed(data, str(job_id))).id == job_id
    subject = format_about_subject(Order(pk=key))
    assert (
        normalize_about_query(typed(data, subject))
        == normalize_about_query(f"shop.Order : {key}")
        == subject
    )
    given = {"queue": "Mail", "priority": str(key % 100), "delay": "300", "after": str(job_id)}
    clean = {"queue": "Mail", "priority": key % 100, "delay": 300, "after": job_id}
    texts = {name: typed(data, text, any_case=False) for name, text in given.items()}
    assert NO_OPTIONS.merged_with(texts) == NO_OPTIONS.merged_with(clean)


def test_an_empty_text_is_not_an_empty_list_of_parents():
    with pytest.raises(InvalidOption, match="after=''"):
        NO_OPTIONS.merged_with({"after": ""})


@seeded
def test_json_is_read_in_every_encoding_and_with_any_line_end(data):
    value = data.draw(st.dictionaries(st.text(), st.lists(st.text() | st.integers() | st.none())))
    text = json.dumps(value, indent=1, ensure_ascii=False).replace("\n", "\r\n")
    encoding = data.draw(st.sampled_from(["utf-8", "utf-8-sig", "utf-16", "utf-16-be"]))
    assert read_json(text.encode(encoding), option="x") == value
    assert read_json(typed(data, text, any_case=False), option="x") == value


@pytest.mark.parametrize(
    ("text", "cause"),
    [(" ", "empty"), ('{"a": 1, "a": 2}', "'a' twice"), ("1e999", "finite"), (b'"\xe9"', "decode")],
)
def test_json_that_would_be_misread_is_refused(text, cause):
    with pytest.raises(InvalidOption, match=cause):
        read_json(text, option="x")


@pytest.mark.django_db
@pytest.mark.parametrize(
    "condition",
    [
        "--about=shop.Order:42",
        "--about=shop.order:42 ",
        "--tag=tenant = acme\r\n",
        "--queue= Default",
        "--type=Shop.Send_Receipt ",
        "--schedule=nightly ",
        "--state=Scheduled ",
        "--until=2 hours ago",
    ],
)
def test_a_condition_as_it_is_typed_selects_the_same_job(condition):
    job = JobFactory.create(about="shop.order:42", tags={"tenant": "acme"}, schedule="nightly")
    JobFactory.create(
        wire_name="other", queue="other", state="awaiting", pending_parents=1,
        created_at=timezone.now(),
    )  # fmt: skip
    assert run("backwave_cancel", condition, "--dry-run").splitlines()[:-1] == [
        f"{job.pk} shop.send_receipt scheduled"
    ]


@pytest.mark.django_db
@pytest.mark.parametrize("condition", ["--about=shop.Order:42 ", "--tag=tenant= acme"])
def test_a_value_that_jobs_have_as_it_is_typed_selects_only_these(condition):
    odd = JobFactory.create(about="shop.Order:42 ", tags={"tenant": " acme"})
    JobFactory.create(about="shop.order:42", tags={"tenant": "acme"})
    run("backwave_cancel", condition)
    assert Job.objects.get(state="cancelled") == odd


@pytest.mark.django_db
def test_a_command_says_how_it_read_a_time_where_clocks_show_another(settings):
    chosen = ("backwave_delete", "--reason=x", "--dry-run")
    assert "UTC" not in run(*chosen, "--since=2026-12-25T12:50")
    settings.TIME_ZONE = "America/Chicago"
    told = "--since was read as UTC, which is 2026-12-25 06:50 in America/Chicago"
    assert told in run(*chosen, "--since=2026-12-25T12:50")
    assert "UTC" not in run(*chosen, "--since=2026-12-25 12:50 America/Chicago")
    assert "--until was read" in run(
        "backwave_pause", "default", "--reason=x", "--until=2099-01-01"
    )
    assert Queue.objects.get().paused_until == datetime(2099, 1, 1, tzinfo=UTC)


@pytest.mark.django_db
@pytest.mark.parametrize(
    ("command", "value"),
    [("backwave_pause", []), ("backwave_window", ["always"]), ("backwave_limit", ["3"])],
)
def test_a_queue_is_the_one_in_use_or_the_command_says_that_it_is_not(command, value):
    def act(queue, *more):
        option = ["--queue"] if command == "backwave_limit" else []
        return run(command, *option, queue, *value, "--reason=x", *more)

    assert "queue default" in act("Default ")
    with pytest.raises(CommandError, match=r"queue 'defualt'\. Did you mean 'default'\?"):
        act("defualt")
    assert "queue defualt" in act("defualt", "--new-queue")
    assert "No group, job type or waiting job has the queue 'zz9'." in act("zz9")


@pytest.mark.django_db
def test_a_misspelt_name_that_was_stored_can_be_undone():
    for name in ("default ", "default"):
        QueueFactory.create(name=name, paused=True, paused_at=T0)
    LimitFactory.create(key="api ")
    run("backwave_resume", "default ", "--reason=x")
    assert Queue.objects.get(paused=True).name == "default"
    operations.resume("default\n", actor=Actor(name="ops", source="code", reason="x"), now=T0)
    assert not Queue.objects.filter(paused=True).exists()
    run("backwave_limit", "--key=api ", "7", "--reason=x")
    run("backwave_limit", "--key=api ", "none", "--reason=x")
    assert list(Limit.objects.filter(limit__isnull=False).values_list("key", "limit")) == [
        ("api", 7)
    ]


@pytest.mark.django_db
@pytest.mark.parametrize("colour", ["--no-color", "--force-color"])
def test_stored_control_characters_are_spelled_out_in_the_terminal(colour):
    QueueFactory.create(name="default", paused=True, paused_at=T0, pause_reason=FORGED)
    job = JobFactory.create()
    for arguments in (["backwave_why", job.pk], ["backwave_status"], ["backwave_doctor"]):
        out = run(*arguments, colour)
        assert SHOWN in out
        assert "\x1b[2J" not in out
        assert r"\x1b[0m" not in out
    assert ("\x1b[0m" in out) == (colour == "--force-color")
    JobFactory.create(queue=FORGED)
    assert r'queue="a\\x1b[2J\n* Forged"' in run("backwave_metrics")
    with pytest.raises(CommandError) as refusal:
        run("backwave_cancel", "--since", FORGED)
    assert SHOWN in str(refusal.value)


@pytest.mark.django_db
def test_a_terminal_without_unicode_gets_escapes():
    out = TextIOWrapper(BytesIO(), "ascii", write_through=True)
    call_command("backwave_why", str(JobFactory.create(wire_name="zoë").pk), stdout=out)
    assert out.buffer.getvalue().startswith(rb"zo\xeb ")


def test_values_cannot_forge_a_line_of_the_log(caplog):
    logger = SafeLogger("backwave.job")
    with caplog.at_level(logging.INFO, "backwave.job"):
        logger.info("%s, %s, %d", FORGED, ValueError(FORGED), 7)
        logger.info("stack of %s\n%s", FORGED, FORGED)
    assert caplog.messages == [f"{SHOWN}, {SHOWN}, 7", f"stack of {SHOWN}\na\\x1b[2J\n* Forged"]


@pytest.mark.django_db
@pytest.mark.parametrize(("given", "status"), [("bearer s3", 200), ("Bearer", 401), ("x s3", 401)])
def test_a_metrics_token_may_have_the_line_end_of_its_file(rf, given, status):
    view = views.metrics(token="s3\r\n")  # noqa: S106 - not a secret
    assert view(rf.get("/", headers={"Authorization": given})).status_code == status
