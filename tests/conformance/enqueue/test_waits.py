"""Events and gathered jobs, and what they do to a job that is snoozed."""

import pytest

from backwave_django.core.errors import InvalidOption
from backwave_django.core.lifecycle.checkpoints import (
    EVENT_TIMED_OUT,
    WAITING_CHECKPOINT,
    Wait,
    WaitKind,
    event_key,
)
from backwave_django.core.lifecycle.job import IfDuplicate
from tests.conformance.summaries import column, edges, states
from tests.support.builders import (
    ACTOR,
    DAY,
    SECOND,
    T0,
    claim_request,
    edges_to,
    failed,
    gave_up,
    load_checkpoint,
    new_job,
    snoozed,
    succeeded,
    uid,
)
from tests.support.store.checkpoints import leased, save

NOW, END = T0 + SECOND, T0 + 3 * DAY


def wait(subject, job, kind=WaitKind.EVENT, name="approval"):
    assert save(subject, job, Wait(kind, name).encode(), name=WAITING_CHECKPOINT)


def snooze(subject, job, *, in_a_turn=False):
    outcomes = [snoozed(job, due_at=END)]
    if in_a_turn:
        subject.store.report_and_claim(outcomes, claim_request("nothing"), now=NOW)
    else:
        subject.store.report(outcomes, now=NOW)


def send(store, name="approval", value="true", actor=None):
    return store.send_event(uid(1), name, value, actor=actor, now=NOW).result


def standing(subject):
    return column(subject.observe(), 1, "state", "due_at", "spent")


@pytest.mark.parametrize("in_a_turn", [False, True])
@pytest.mark.parametrize("moment", range(3), ids=["before the wait", "before the report", "after"])
def test_event_wakes_the_job_whenever_it_comes(subject, moment, in_a_turn):
    job = leased(subject.store)
    steps = [lambda: wait(subject, job), lambda: snooze(subject, job, in_a_turn=in_a_turn)]
    steps.insert(moment, lambda: send(subject.store))
    for step in steps:
        step()
    assert standing(subject) == ("scheduled", NOW, 0)
    assert load_checkpoint(subject.store, uid(1), event_key("approval")).value == "true"


@pytest.mark.parametrize(
    ("kind", "name"), [(WaitKind.EVENT, "other"), (WaitKind.SNOOZE, "approval"), (None, "")]
)
@pytest.mark.parametrize("early", [True, False])
def test_event_shortens_no_other_wait(subject, kind, name, early):
    job = leased(subject.store)
    if kind:
        wait(subject, job, kind, name)
    steps = [lambda: send(subject.store), lambda: snooze(subject, job)]
    for step in steps if early else reversed(steps):
        step()
    assert standing(subject) == ("scheduled", END, 0)


def test_event_shortens_neither_a_delay_nor_the_retry_of_a_later_run(subject):
    job = leased(subject.store)
    wait(subject, job)
    snooze(subject, job)
    (job,) = subject.store.claim(claim_request(), now=END).jobs
    subject.store.report([failed(job, due_at=END + DAY)], now=END)
    subject.store.enqueue([new_job(2, due_at=END)])
    subject.store.send_event(uid(2), "approval", "1", actor=None, now=NOW)
    assert (send(subject.store), standing(subject)) == ("done", ("scheduled", END + DAY, 1))
    assert column(subject.observe(), 2, "due_at") == (END,)


def test_each_name_has_one_result(subject):
    store, job = subject.store, leased(subject.store)
    assert [send(store, value="1"), send(store, value="2")] == ["done", "conflict"]
    assert not save(subject, job, EVENT_TIMED_OUT, name=event_key("approval"))
    assert load_checkpoint(store, uid(1), event_key("approval")).value == "1"
    assert save(subject, job, EVENT_TIMED_OUT, name=event_key("late"))
    assert send(store, "late") == "conflict"


def test_success_refuses_events_and_only_operators_are_audited(subject):
    assert send(subject.store) == "gone"
    subject.store.report([succeeded(leased(subject.store))], now=NOW)
    assert send(subject.store, actor=ACTOR) == "refused"
    (row,) = subject.observe().actions
    assert (row.action, row.after, row.result) == ("send_event", {"event": "approval"}, "refused")


def test_requeue_from_the_beginning_keeps_events_and_deletes_timeouts(subject):
    job = leased(subject.store)
    save(subject, job, EVENT_TIMED_OUT, name=event_key("late"))
    subject.store.report([gave_up(job)], now=NOW)
    assert send(subject.store) == "done"
    subject.store.requeue([uid(1)], from_beginning=True, actor=ACTOR, now=NOW)
    assert [*subject.observe().checkpoints] == [(uid(1), event_key("approval"))]


def gathering(subject):
    """Return job 1, which gathers the running jobs 2 and 3."""
    job = leased(subject.store)
    subject.store.enqueue([new_job(2), new_job(3)])
    wait(subject, job, WaitKind.GATHER)
    subject.store.await_jobs(uid(1), [uid(2), uid(3), uid(2)])
    return job, *subject.store.claim(claim_request(), now=T0).jobs


@pytest.mark.parametrize("early", range(3))
def test_job_is_due_when_the_gathered_jobs_have_ended_in_any_way(subject, early):
    job, two, three = gathering(subject)
    ends = [succeeded(two), gave_up(three)]
    subject.store.report(ends[:early], now=NOW)
    snooze(subject, job)
    for end in ends[early:]:
        assert states(subject.observe(), 1) == ("awaiting",)
        subject.store.report([end], now=NOW)
    assert standing(subject) == ("scheduled", NOW, 0)


def test_job_waits_again_for_a_gathered_job_that_was_requeued(subject):
    _job, two, three = gathering(subject)
    subject.store.report([succeeded(two), gave_up(three)], now=NOW)
    subject.store.requeue([uid(3)], actor=ACTOR, now=NOW)
    for _ in range(2):
        subject.store.await_jobs(uid(1), [uid(2), uid(3)])
    assert edges(subject.observe(), 1) == {uid(2): True, uid(3): False}
    assert column(subject.observe(), 1, "pending_parents") == (1,)


def test_gathered_jobs_are_kept_until_the_job_has_ended(subject):
    job, two, three = gathering(subject)
    subject.store.report([succeeded(two), succeeded(three)], now=NOW)
    snooze(subject, job)
    assert subject.store.purge(limit=10, now=T0 + 1000 * DAY).count == 0


@pytest.mark.parametrize("number", [1, 2, 3], ids=["itself", "next in line", "further below"])
def test_job_cannot_gather_one_that_waits_for_it(subject, number):
    leased(subject.store, unique_key="k")
    subject.store.enqueue([new_job(2, unique_key="k", if_duplicate=IfDuplicate.WAIT)])
    subject.store.enqueue([new_job(3, parents=edges_to(2))])
    before = subject.observe()
    with pytest.raises(InvalidOption, match="neither would ever finish"):
        subject.store.await_jobs(uid(1), [uid(number)])
    assert subject.observe() == before
