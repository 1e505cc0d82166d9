"""The other features of jobs work with typed values."""

import enum
import json
from dataclasses import dataclass
from datetime import date
from types import SimpleNamespace

import pytest
from cryptography.fernet import Fernet
from django.core.management import CommandError, call_command
from django.db.models import TextChoices
from django.tasks import task
from django.urls import reverse
from pydantic import BaseModel, SecretStr

import backwave_django as backwave
from backwave_django.admin.run_form import RunJobForm
from backwave_django.models import Job
from testproject.shop.replies import Complaint, Verdict
from tests.admin.conftest import checked_html, confirm_action

pytestmark = pytest.mark.usefixtures("harness")


class Mode(enum.Enum):
    FAST = "fast"
    SLOW = "slow"


class Login(BaseModel):
    user: str
    phrase: SecretStr
    password: str = ""


@dataclass
class Options:
    login: Login
    day: date = date(2027, 3, 1)


OPTIONS = Options(Login(user="adelheid", phrase="hunter2-one", password="hunter2-two"))  # noqa: S106
AS_JSON = {"login": {"user": "adelheid", "phrase": "hunter2-one", "password": "hunter2-two"}}


@backwave.job(
    "tests.typed.sync",
    schedulable=True,
    about="mode",
    limit=backwave.Limit("user:*", 1, by=lambda options: options.login.user),
)
def sync(options: Options, mode: Mode = Mode.FAST):
    return options, mode


def test_annotated_classes_need_no_setup(harness):
    handle = sync.enqueue(OPTIONS, Mode.SLOW)
    assert harness.assert_enqueued(sync, OPTIONS, Mode.SLOW) == handle
    harness.assert_not_enqueued(sync, OPTIONS, Mode.FAST)
    assert handle.wait(1).output == (OPTIONS, Mode.SLOW)
    assert harness.assert_ran(sync, options=OPTIONS) == handle
    assert Job.objects.values_list("limit_key", "about").get() == ("user:adelheid", "slow")


def test_steps_events_and_parts_of_an_async_job(harness):
    @backwave.job(
        "tests.typed.agent",
        unique=lambda complaint: complaint.customer,
        if_duplicate="allow_after_failure",
    )
    async def agent(complaint, ctx=backwave.context()):
        async def ask():
            return [complaint]

        asked = await ctx.aremember("ask", ask)
        (part,) = await ctx.agather("parts", [sync.s(OPTIONS)])
        return asked, part.output, await ctx.await_for("review", timeout=60)

    complaint = Complaint("Ada", "cup")
    handle = agent.enqueue(complaint)
    assert agent.enqueue(Complaint("Ada", "pot")) == handle
    harness.run_until_idle()
    handle.send("review", Verdict.APPROVED)
    assert handle.wait(1).output == ([complaint], (OPTIONS, Mode.FAST), Verdict.APPROVED)


def test_dicts_and_choices_keep_their_meaning():
    size = TextChoices("Size", "SMALL")

    @backwave.job("tests.typed.plain")
    def plain(options: Options, choice: size, mode: Mode):
        return [type(value).__name__ for value in (options, choice, mode)]

    assert plain.enqueue(AS_JSON, size.SMALL, Mode.FAST).wait(1).output == ["dict", "str", "Mode"]


@task
def complain(complaint=None):
    return Complaint("Ada", "cup")


def test_tasks_keep_the_rules_of_django():
    with pytest.raises(TypeError):
        complain.enqueue(Complaint("Ada", "cup"))
    assert backwave.JobHandle(complain.enqueue().id).wait(1).cause == "output_refused"


def test_secret_argument_is_encrypted_and_masked_in_its_error(settings):
    settings.BACKWAVE = {**settings.BACKWAVE, "SECRET_KEYS": [Fernet.generate_key()]}

    @backwave.job("tests.typed.secret", secret=["options"])
    def fail(options: Options):
        raise backwave.GiveUp(f"{options == OPTIONS} {options.login.phrase.get_secret_value()}")

    history = fail.enqueue(OPTIONS).wait(1).history()
    assert "adelheid" not in history.payload
    assert history.attempts[0].failure.message == "True ********"


@pytest.mark.slow
def test_pages_and_searches_show_fields_but_no_secrets(admin_client, caplog):
    @backwave.job("tests.typed.shown")
    def shown(options: Options, ctx=backwave.context()):
        other = Login(user="<b>berta</b>", phrase="hunter2-three")
        ctx.remember("short", lambda: other)
        ctx.remember("long", lambda: [other] * 100)
        ctx.progress(data=[other, "partial answer", options.login.phrase.get_secret_value()])
        ctx.output = other
        raise backwave.GiveUp(f"refused {options.login.phrase.get_secret_value()}")

    handle = shown.enqueue(OPTIONS).wait(1)
    page = checked_html(admin_client.get(reverse("admin:backwave_job_change", args=[handle.id])))
    assert all(text in page for text in ("adelheid", "berta", "partial answer"))
    assert "hunter2" not in page + caplog.text
    for query, is_found in (("user=adelheid", True), ("berta", True), ("hunter2-one", False)):
        listed = admin_client.get(
            reverse("admin:backwave_job_changelist"), {"q": query}, follow=True
        )
        assert (str(handle.id) in listed.content.decode()) is is_found


def test_saved_schedule_runs_with_its_values(harness):
    harness.schedules = True
    backwave.save_schedule("nightly", every=60, job=sync.s(OPTIONS))
    harness.advance(seconds=61)
    assert harness.assert_ran(sync, OPTIONS).output == (OPTIONS, Mode.FAST)


def test_command_converts_json(harness):
    call_command("backwave_enqueue", sync.wire_name, "--args", json.dumps([AS_JSON, "slow"]))
    harness.assert_enqueued(sync, OPTIONS, Mode.SLOW)
    with pytest.raises(CommandError, match="argument 'options': Options has no field 'dya'"):
        call_command("backwave_enqueue", sync.wire_name, "--args", json.dumps([{"dya": 1}]))


@pytest.mark.slow
def test_run_form_converts_json(admin_client, harness):
    url = reverse("admin:backwave_jobtype_run", args=[sync.wire_name])
    refused = confirm_action(admin_client, url, **{"argument-options": '{"login": {}}'})
    assert ".login.user" in checked_html(refused)
    values = {"argument-options": json.dumps(AS_JSON), "argument-mode": "Mode.SLOW"}
    confirm_action(admin_client, url, **values)
    harness.assert_enqueued(sync, OPTIONS, Mode.SLOW)


@pytest.mark.slow
def test_run_form_gives_a_celery_task_the_value_of_an_enum(rf):
    from celery import Celery  # noqa: PLC0415 - in the dev extra

    from backwave_django.celery_broker.job_type import CeleryTaskJobType  # noqa: PLC0415

    @Celery(set_as_current=False).task(name="tests.typed.switch", shared=False, lazy=False)
    def switch(mode: Mode): ...

    target = SimpleNamespace(admin_runnable_job_type=CeleryTaskJobType(switch))
    field = RunJobForm(None, target=target, request=rf.get("/")).fields["argument-mode"]
    assert field.clean('"slow"') == "slow"
