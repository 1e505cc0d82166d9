"""Each action of the admin, with a second click, a second user and a target that changes.

An action that is added is tested too. If ``create_row`` gives it nothing to change, it needs an
entry in ``SCENES``.
"""

import re
from datetime import timedelta

import pytest
from django.apps import apps
from django.contrib import admin
from django.utils import timezone

import backwave_django as backwave
from backwave_django import operations
from backwave_django.admin.base.actions import RowActionsAdmin
from backwave_django.admin.jobs.actions import ACTIONS as JOB_ACTIONS
from backwave_django.models import Job, OperatorAction
from backwave_django.models.queue import Hold
from backwave_django.testing import Harness
from tests.admin.conftest import create_row, flash_messages
from tests.support.admin.forms import Form, log_in
from tests.support.admin.job_list import LIST, many
from tests.support.factories import JobFactory, QueueFactory, ScheduleFactory, WorkflowFactory

pytestmark = pytest.mark.django_db

TYPE = "every.step"
#: No form accepts this reason.
MISTAKE = {"reason": "x" * 5_000}


@backwave.job(TYPE, schedulable=True)
def step(): ...


@backwave.job("every.export", schedulable=True)
def export(to: str): ...


@backwave.job("every.approval")
def approval():
    return backwave.current().wait_for("approval", timeout="1 day")


def tomorrow():
    return timezone.now() + timedelta(days=1)


def job(state):
    return JobFactory.create(state=state, wire_name=TYPE, payload='{"args":[],"kwargs":{}}').pk


def failed_export():
    payload = '{"args":["nowhere"],"kwargs":{}}'
    return JobFactory.create(state="dead_lettered", wire_name="every.export", payload=payload).pk


def waiting_job():
    with Harness(now=timezone.now()) as harness:
        handle = approval.enqueue()
        harness.run_until_idle()
    return handle.id


def schedule(**values):
    return ScheduleFactory.create(wire_name=TYPE, next_at=tomorrow(), **values).pk


def failed_workflow():
    return JobFactory.create(workflow=WorkflowFactory.create().pk, state="dead_lettered").workflow


def paused_type():
    operations.pause_job_type(TYPE, actor="earlier")
    return TYPE


def held_key():
    return Hold.objects.create(key="vendor", until=tomorrow(), job_id=job("scheduled")).pk


#: The key of a row that an action changes, and what a user must type for it.
SCENES = {
    "job-send_event": lambda: (waiting_job(), {"value": "true"}),
    "job-end_wait": lambda: (waiting_job(), {}),
    "job-requeue": lambda: (job("dead_lettered"), {}),
    "job-dismiss": lambda: (job("dead_lettered"), {}),
    "job-correct": lambda: (failed_export(), {"argument-to": "ada@example.com"}),
    "job-rerun": lambda: (job("succeeded"), {}),
    "job-move": lambda: (job("scheduled"), {"priority": "5"}),
    "job-delete": lambda: (job("succeeded"), {}),
    "jobtype-resume": lambda: (paused_type(), {}),
    "jobtype-run": lambda: (TYPE, {}),
    "limit-add": lambda: (None, {"key": "vendor", "number": "7"}),
    "limit-set": lambda: ("vendor", {"number": "7"}),
    "limit-lift": lambda: (held_key(), {}),
    "queue-resume": lambda: (QueueFactory.create(paused=True, paused_at=timezone.now()).pk, {}),
    "queue-limit": lambda: ("mail", {"number": "7"}),
    "queue-window": lambda: ("mail", {"window": "20:00-06:00 UTC"}),
    "schedule-add": lambda: (None, {"name": "new", "wire_name": TYPE, "cron": "0 3 * * *"}),
    "schedule-edit": lambda: (schedule(), {"cron": "0 3 * * *"}),
    "schedule-resume": lambda: (schedule(enabled=False), {}),
    "schedule-acknowledge": lambda: (schedule(missed_at=timezone.now()), {}),
    "workflow-retry": lambda: (failed_workflow(), {}),
    "workflow-restart": lambda: (failed_workflow(), {}),
}
ROW_ACTIONS = {
    f"{each.opts.model_name}-{action.name}": (each, action)
    for each in admin.site._registry.values()
    if isinstance(each, RowActionsAdmin)
    for action in filter(None, [*each.row_actions, each.add_action])
}
BULK_ACTIONS = [action.name for action in JOB_ACTIONS if action.plural]


def prepare(name):
    """Return the URL of an action that has something to change, and the values to type."""
    model_admin, action = ROW_ACTIONS[name]
    key, values = (
        SCENES[name]() if name in SCENES else (create_row(model_admin.opts.model_name), {})
    )
    url = model_admin.url(action.name, *([] if key is None else [key]))
    return url, {"reason": "incident", **values}


def snapshot():
    """Return all rows but the audit log and the record of the forms themselves."""
    models = apps.get_app_config("backwave").get_models()
    return {
        model: list(model.objects.order_by("pk").values())
        for model in models
        if model.__name__ not in {"OperatorAction", "Submission"}
    }


def changes_by(name):
    return OperatorAction.objects.filter(actor_name=name, result__in=["done", "requested"])


@pytest.mark.slow
@pytest.mark.parametrize("name", ROW_ACTIONS)
def test_form_that_is_sent_twice_acts_once_and_shows_that_result(name):
    url, values = prepare(name)
    form, before = Form(log_in("maria"), url), snapshot()
    first = form.send(**values)
    after, entries = snapshot(), OperatorAction.objects.count()
    assert after != before
    assert changes_by("maria").count() == 1
    assert form.send(**values) == first
    assert (snapshot(), OperatorAction.objects.count()) == (after, entries)


@pytest.mark.parametrize("makes_a_mistake", [False, True], ids=["at once", "after a mistake"])
@pytest.mark.parametrize("name", ROW_ACTIONS)
def test_user_whose_colleague_was_faster_changes_nothing_and_hears_so(name, makes_a_mistake):
    url, values = prepare(name)
    form = Form(log_in("maria"), url)
    Form(log_in("bob"), url).send(**values)
    after_bob = snapshot()
    response = form.post(**values | (MISTAKE if makes_a_mistake else {}))
    is_asked_again = not (response.redirect_chain or response.context["form"].too_late_reason)
    if makes_a_mistake and is_asked_again:
        response = Form(form.client, url, response).post(**values)
    assert snapshot() == after_bob
    assert not changes_by("maria").exists()
    errors = "" if response.redirect_chain else response.context["form"].errors.as_text()
    said = " ".join([*flash_messages(response), errors])
    assert re.search("bob got there first|already (exists|has)|does not exist", said)


def add_jobs(action, count, **values):
    """Create jobs that a bulk action applies to, and that are all older than any page."""
    state = min(operations.STATES[action] - {"cancelled", "awaiting", "leased"})
    common = {"wire_name": TYPE, "due_at": tomorrow(), "payload": '{"args":[],"kwargs":{}}'}
    return [each.pk for each in many(count, state=state, **common, **values)]


def bulk_values(action, count):
    extra = {"move": {"priority": "5"}, "delete": {"number": str(count)}}
    return {"reason": "incident", **extra.get(action, {})}


def read_jobs():
    return {row["id"]: row for row in Job.objects.values()}


def assert_changed_exactly(job_ids, before, message):
    """Compare what has changed with the jobs, the result and the audit log."""
    after = read_jobs()
    changed = {job_id for job_id, row in before.items() if after.get(job_id) != row}
    reruns = changes_by("maria").filter(action="rerun", target_kind="job")
    assert len(after.keys() - before.keys()) == len(reruns)
    assert set(map(str, changed)) | {entry.target for entry in reruns} == set(map(str, job_ids))
    assert re.findall(r"(\d+) jobs", message) == [str(len(job_ids))]
    assert changes_by("maria").get(target_kind="jobs").after == {"done": len(job_ids)}


@pytest.mark.slow
@pytest.mark.parametrize("is_ticked", [False, True], ids=["all", "ticked"])
@pytest.mark.parametrize("action", BULK_ACTIONS)
def test_bulk_action_that_is_sent_twice_acts_once_and_shows_that_result(action, is_ticked):
    job_ids = add_jobs(action, 3)
    before = read_jobs()
    form = Form.for_jobs(log_in("maria"), LIST, action, job_ids if is_ticked else None)
    first = form.send(**bulk_values(action, 3))
    assert form.send(**bulk_values(action, 3)) == first
    assert_changed_exactly(job_ids, before, first)


@pytest.mark.slow
@pytest.mark.parametrize("makes_a_mistake", [False, True], ids=["at once", "after a mistake"])
@pytest.mark.parametrize("action", BULK_ACTIONS)
def test_bulk_action_takes_only_counted_jobs_that_still_match(action, makes_a_mistake):
    leaving, *staying = add_jobs(action, 4)
    coming = add_jobs(action, 5, queue="mail")
    form = Form.for_jobs(log_in("maria"), f"{LIST}?queue=default", action)
    assert "<li>4 jobs</li>" in form.text
    Job.objects.filter(pk=leaving).update(queue="mail")
    Job.objects.filter(pk__in=coming).update(queue="default")
    before = read_jobs()
    if makes_a_mistake:
        form = form.send_mistake(**MISTAKE)
        assert "<li>3 jobs</li>" in form.text
    assert_changed_exactly(staying, before, form.send(**bulk_values(action, 3)))
