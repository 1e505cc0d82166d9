"""An operator's action that a deadlock undoes is tried again, whichever way it was begun."""

from contextlib import closing

import pytest
from django.db import OperationalError, connection, transaction
from django.db.models.signals import post_save
from django.urls import reverse

import backwave_django as backwave
from backwave_django import operations
from backwave_django.core.actions import ActionAnswer, ActionResult
from backwave_django.models import Job, OperatorAction
from backwave_django.operations.slices import SideEffects
from backwave_django.operations.trial_requeues import start_trial_requeue
from backwave_django.store import default_store
from tests.conformance.subjects import other_transaction
from tests.release.torture.races.checks import beside
from tests.support.builders import ACTOR, T0, new_job, uid

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.database("postgresql", "mysql")]

ACTIONS = ["cancel", "requeue", "run_now", "move", "delete"]
IDS = [uid(1), uid(2)]


@backwave.job("tests.deadlocks.step", schedulable=True)
def step():
    pass


def notice_deadlocks_after(cursor, time):
    if connection.vendor == "postgresql":
        cursor.execute(f"SET deadlock_timeout = '{time}'")


def run_into_deadlock(act, ids):
    """Return the result of ``act``, which locks two jobs while a rival does so in reverse."""
    first, second = sorted(ids)
    ballast = [uid(number) for number in range(100, 150)]
    default_store().enqueue([new_job(number) for number in range(100, 150)])

    def act_on_own_connection():
        with closing(connection), connection.cursor() as cursor:
            notice_deadlocks_after(cursor, "2s")
            return act()

    # PostgreSQL ends the transaction that notices the deadlock, and MySQL the smaller one.
    with beside(act_on_own_connection) as (start, results), other_transaction() as other:
        notice_deadlocks_after(other, "30s")
        update = "UPDATE backwave_job SET priority = 1 WHERE id = %s"
        other.executemany(update, [[job_id.hex] for job_id in (second, *ballast)])
        start()
        other.execute(update, [first.hex])
    return results[0]


def add_jobs_for(action):
    """Add two jobs that ``action`` applies to, and return its options."""
    default_store().enqueue([new_job(1), new_job(2)])
    if action in {"requeue", "delete"}:
        default_store().cancel(IDS, actor=ACTOR, now=T0)
    return {"queue": "other", "priority": None} if action == "move" else {}


@pytest.mark.parametrize("action", ACTIONS)
def test_action_of_the_store_is_tried_again(action):
    options, act = add_jobs_for(action), getattr(default_store(), action)
    answers = run_into_deadlock(lambda: act(IDS, actor=ACTOR, now=T0, **options), IDS)
    assert [answer.result for answer in answers] == [ActionResult.DONE] * 2
    assert OperatorAction.objects.filter(action=action).count() == 2


@pytest.mark.parametrize("action", ACTIONS)
def test_bulk_action_is_tried_again_and_counted_once(action):
    options = add_jobs_for(action)
    answers = run_into_deadlock(
        lambda: list(operations.on_jobs(action, IDS, actor=ACTOR, now=T0, **options)), IDS
    )
    assert [answer.result for answer in answers] == [ActionResult.DONE] * 2
    summary = OperatorAction.objects.get(action=action, target_kind="jobs")
    assert summary.after == {"done": 2}


def test_trial_requeue_is_tried_again():
    add_jobs_for("requeue")
    answers, _ = run_into_deadlock(
        lambda: start_trial_requeue(IDS, chosen={}, actor=ACTOR, now=T0), IDS
    )
    assert [answer.result for answer in answers] == [ActionResult.DONE] * 2


def test_button_of_a_row_in_the_admin_is_tried_again(admin_client):
    flow = backwave.parallel(step.s(), step.s()).enqueue()
    members = Job.objects.filter(workflow=flow.id)
    url = reverse("admin:backwave_workflow_cancel", args=[flow.id])
    run_into_deadlock(
        lambda: admin_client.post(url, {"seen": "0", "reason": "wrong customer"}),
        members.values_list("pk", flat=True),
    )
    assert [job.state for job in members] == ["cancelled", "cancelled"]


def test_bulk_action_in_the_admin_is_tried_again_under_atomic_requests(admin_client, monkeypatch):
    monkeypatch.setitem(connection.settings_dict, "ATOMIC_REQUESTS", value=True)
    add_jobs_for("cancel")
    values = {"action": "cancel", "seen": 0, "reason": "wrong customer", "_selected_action": IDS}
    run_into_deadlock(lambda: admin_client.post("/admin/backwave/job/", values), IDS)
    assert [job.state for job in Job.objects.filter(pk__in=IDS)] == ["cancelled", "cancelled"]


def test_action_is_not_repeated_if_a_callback_deadlocks_after_its_commit(request):
    @transaction.atomic
    def update_jobs():
        for job_id in IDS:
            Job.objects.filter(pk=job_id).update(priority=2)

    def on_audit(**_):
        transaction.on_commit(update_jobs)

    def run_job_type():
        try:
            return operations.run_job_type(step.wire_name, [], {}, actor=ACTOR)
        except OperationalError as error:
            return error

    add_jobs_for("cancel")
    post_save.connect(on_audit, sender=OperatorAction)
    request.addfinalizer(lambda: post_save.disconnect(on_audit, sender=OperatorAction))
    result = run_into_deadlock(run_job_type, IDS)
    assert Job.objects.filter(wire_name=step.wire_name).count() == 1
    assert isinstance(result, OperationalError)


def test_next_try_forgets_only_the_side_effects_of_the_failed_one():
    first, second = (ActionAnswer(job_id=job, result=ActionResult.DONE, state=None) for job in IDS)
    effects = SideEffects(parts={first.job_id: first})
    roll_back = effects.savepoint()
    effects.parts[second.job_id] = effects.dependents[second.job_id] = second
    roll_back()
    assert effects == SideEffects(parts={first.job_id: first})
