"""Jobs chosen by conditions: what each condition means, and how a selection is walked."""

from datetime import timedelta

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext

from backwave_django import operations
from backwave_django.core import bounds
from backwave_django.core.actions import ActionResult, Actor
from backwave_django.core.errors import InvalidOption
from backwave_django.core.lifecycle.states import JobState
from backwave_django.models import Job, OperatorAction
from backwave_django.monitor import JobConditions, MatchingJobs
from tests.support.factories import (
    MINUTE,
    SECOND,
    T0,
    DependencyFactory,
    JobFactory,
    LeaseFactory,
    OutcomeFactory,
    WorkflowFactory,
)

pytestmark = pytest.mark.django_db

OPS = Actor(name="ops", source="command", reason="because")
HOUR = timedelta(hours=1)
EVERY = frozenset(JobState)


def selected(states=EVERY, *, now=T0 + MINUTE, **texts):
    return set(MatchingJobs(JobConditions(texts, now), states=states).ids())


@pytest.fixture
def jobs():
    """Jobs of which each condition names one or two."""
    flow = WorkflowFactory.create().pk
    dead = JobFactory.create(wire_name="mail.send", state="dead_lettered", run=2, spent=2)
    OutcomeFactory.create(job=dead, run=1, error_class="ValueError")
    OutcomeFactory.create(job=dead, run=2, error_class="smtplib.SMTPServerDisconnected")
    made = {
        "dead": dead,
        "push": JobFactory.create(wire_name="mail.push", queue="mail", limit_key="tenant:1"),
        "tagged": JobFactory.create(
            tags={"tenant": "acme", "size": 5, "paid": True}, workflow=flow
        ),
        "planned": JobFactory.create(
            wire_name="email", schedule="nightly", created_at=T0 - 3 * HOUR, tags={"tenant": "x"}
        ),
    }
    return made, str(flow)


@pytest.mark.parametrize(
    ("texts", "names"),
    [
        ({"type": "mail.send"}, "dead"),
        ({"type": "mail.*"}, "dead push"),
        ({"type": "mail"}, ""),
        ({"state": "dead-lettered"}, "dead"),
        ({"state": "dead_lettered"}, "dead"),
        ({"queue": "mail"}, "push"),
        ({"error": "SMTPServerDisconnected"}, "dead"),
        ({"error": "smtplib.SMTPServerDisconnected"}, "dead"),
        ({"error": "Disconnected"}, ""),
        ({"error": "ValueError"}, ""),
        ({"tag": "tenant=acme"}, "tagged"),
        ({"tag": "size=5"}, "tagged"),
        ({"tag": "paid=true"}, "tagged"),
        ({"tag": "tenant=acm"}, ""),
        ({"limit_key": "tenant:1"}, "push"),
        ({"schedule": "nightly"}, "planned"),
        ({"since": "2h", "state": "scheduled"}, "push tagged"),
        ({"since": "2025-06-02T12:00", "state": "dead-lettered"}, "dead"),
        ({"since": "30"}, ""),
        ({"type": "mail.*", "state": "dead-lettered", "since": "2h"}, "dead"),
    ],
)
def test_condition_selects_what_it_names(jobs, texts, names):
    made, _flow = jobs
    assert selected(**texts) == {made[name].pk for name in names.split()}


def test_jobs_of_a_workflow_are_selected_by_its_id(jobs):
    made, flow = jobs
    assert selected(workflow=flow) == {made["tagged"].pk}


def test_state_is_named_as_it_is_stored_or_as_users_read_it():
    running = LeaseFactory.create().job
    JobFactory.create(state="dead_lettered")
    assert selected(state="running") == selected(state="leased") == {running.pk}
    assert selected(state="dead-lettered") == selected(state="dead_lettered") != set()


@pytest.mark.parametrize(
    ("texts", "hint"),
    [
        ({"state": "dead"}, "must be one of scheduled, waiting for parents, running, succeeded"),
        ({"since": "soon"}, "use how long ago, 30m, 4h or 1d, or a date and time"),
        ({"since": "999999999d"}, "use how long ago"),
        ({"since": "2027-02-31T10:00"}, "use how long ago"),
        ({"tag": "acme"}, "use a name and a value"),
        ({"workflow": "checkout"}, "use all 36 characters"),
    ],
)
def test_condition_that_cannot_be_read_is_refused(texts, hint):
    with pytest.raises(InvalidOption, match=hint):
        JobConditions(texts, T0)


def test_selection_holds_every_job_once_while_its_jobs_change(monkeypatch):
    monkeypatch.setattr(bounds, "MAX_BATCH", 7)
    dead = Job.objects.bulk_create(JobFactory.build_batch(30, state="dead_lettered"))
    for number, job in enumerate(dead):
        Job.objects.filter(pk=job.pk).update(terminal_at=T0 + number // 3 * SECOND)
    found = MatchingJobs(JobConditions({}, T0 + MINUTE), states={JobState.DEAD_LETTERED})
    answers = list(operations.on_jobs("requeue", found.ids(), actor=OPS, now=T0, chosen={}))
    assert [answer.job_id for answer in answers] == [job.pk for job in dead], "oldest first"
    assert set(Job.objects.values_list("state", flat=True)) == {"scheduled"}


def test_parents_are_requeued_before_their_children_across_steps(monkeypatch):
    monkeypatch.setattr(bounds, "MAX_BATCH", 1)
    edge = DependencyFactory.create(
        parent__state="dead_lettered", child__state="quarantined", child__cause="parent"
    )
    Job.objects.filter(pk=edge.parent_id).update(terminal_at=T0 - SECOND)
    found = MatchingJobs(JobConditions({}, T0), states=operations.target_states("requeue", None))
    answers = operations.on_jobs("requeue", found.ids(), actor=OPS, now=T0, chosen={})
    assert operations.tally(answers) == {ActionResult.DONE: 2}


def test_jobs_that_come_or_end_later_are_not_selected():
    JobFactory.create(created_at=T0 + SECOND)
    JobFactory.create(state="dead_lettered", terminal_at=T0 + SECOND)
    before = JobFactory.create(state="dead_lettered", terminal_at=T0)
    assert selected(now=T0) == {before.pk}


def test_only_states_that_an_action_applies_to_are_walked():
    for state in ("succeeded", "dead_lettered", "cancelled"):
        JobFactory.create(state=state)
    running = LeaseFactory.create().job
    assert selected(operations.target_states("cancel", None)) == {running.pk}
    dead = Job.objects.get(state="dead_lettered")
    assert selected(operations.target_states("requeue", None)) == {dead.pk}
    cancelled = Job.objects.get(state="cancelled")
    states = operations.target_states("requeue", JobState.CANCELLED)
    assert selected(states, state="cancelled") == {cancelled.pk}
    assert selected(operations.target_states("requeue", JobState.SUCCEEDED)) == set()


@pytest.mark.parametrize("state", EVERY)
def test_no_statement_counts_skips_or_sorts_all_jobs(state):
    Job.objects.bulk_create(JobFactory.build_batch(20))
    with CaptureQueriesContext(connection) as captured:
        wanted = JobConditions({"type": "shop.*", "since": "2d"}, T0)
        MatchingJobs(wanted, states={state}).count_jobs(count=10)
    for sql in (each["sql"] for each in captured):
        assert "LIMIT" in sql
        assert not any(word in sql.upper() for word in ("OFFSET", "DISTINCT", "COUNT("))


def test_action_on_many_jobs_has_one_entry_with_those_of_each_job_behind_it():
    dead = JobFactory.create_batch(3, state="dead_lettered")
    live = JobFactory.create(unique_key="k")
    twin = JobFactory.create(state="dead_lettered", unique_key="k", unique_live=None)
    ids = [job.pk for job in (*dead, twin, live)]
    chosen = {"type": "shop.*", "tag": "customer=ann@example.com"}
    answers = operations.on_jobs("requeue", ids, chosen=chosen, actor=OPS, now=T0)
    assert operations.tally(answers)[ActionResult.DONE] == 3
    whole = OperatorAction.objects.get(part_of=None)
    assert (whole.action, whole.target_kind, whole.result) == ("requeue", "jobs", "done")
    assert whole.after == {"done": 3, "conflict": 1, "refused": 1}
    assert whole.before == {"type": "shop.*", "tag": "customer"}, "no value of a tag"
    assert (whole.actor_name, whole.reason, whole.at) == ("ops", "because", T0)
    assert set(whole.parts.values_list("target", flat=True)) == set(map(str, ids))


def test_the_log_does_not_reveal_whose_jobs_were_deleted():
    ended, live = JobFactory.create(state="cancelled"), JobFactory.create()
    chosen = {"type": "mail.*", "tag": "customer=42", "limit_key": "customer:42", "search": "42"}
    ids = [ended.pk, live.pk]
    list(operations.on_jobs("delete", ids, chosen=chosen, actor=OPS, now=T0))
    whole = OperatorAction.objects.get(part_of=None)
    assert whole.after == {"done": 1, "refused": 1}
    assert whole.before == {
        "type": "mail.*",
        "tag": "customer",
        "limit_key": "...",
        "search": "...",
    }
    assert [part.target for part in whole.parts.all()] == [str(live.pk)], "it is still there"


def test_entry_counts_what_is_done_when_the_next_step_fails(monkeypatch):
    monkeypatch.setattr(bounds, "MAX_BATCH", 2)
    dead = JobFactory.create_batch(3, state="dead_lettered")

    def ids():
        yield from (job.pk for job in dead[:2])
        raise ConnectionError

    with pytest.raises(ConnectionError):
        list(operations.on_jobs("requeue", ids(), actor=OPS, now=T0))
    assert OperatorAction.objects.get(part_of=None).after == {"done": 2}
    assert Job.objects.filter(state="scheduled").count() == 2


def test_move_checks_what_it_is_given():
    job = JobFactory.create()
    for options in ({}, {"queue": ""}, {"priority": 101}, {"queue": "q" * 101}):
        with pytest.raises(InvalidOption):
            list(operations.on_jobs("move", [job.pk], actor=OPS, now=T0, **options))
    assert not OperatorAction.objects.exists()
