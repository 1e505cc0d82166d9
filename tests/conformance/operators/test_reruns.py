"""Reruns of succeeded jobs, and dropped events."""

from copy import replace
from itertools import count

import pytest

from backwave_django.core.lifecycle.checkpoints import WaitKind, encode_wait_deadline, event_key
from backwave_django.core.lifecycle.job import Debounce, EdgeMode, IfDuplicate
from backwave_django.core.lifecycle.workflows import NewWorkflow
from backwave_django.jobs.tags import RERUN_OF_TAG
from backwave_django.models import Job
from tests.conformance.differential.line_jobs import LATER, claim, job_in_line, run_all_jobs
from tests.conformance.summaries import column
from tests.support.builders import (
    ACTOR,
    DAY,
    HOUR,
    RETRY,
    T0,
    gave_up,
    load_checkpoint,
    new_job,
    succeeded,
    uid,
)
from tests.support.store.checkpoints import leased, save

newest_wins = pytest.mark.parametrize(
    "policy",
    [
        {"debounce": Debounce(HOUR)},
        {"if_duplicate": IfDuplicate.REPLACE},
        {"if_duplicate": IfDuplicate.SUPERSEDE},
    ],
    ids=["debounce", "replace", "supersede"],
)
KEPT = {
    "wire_name": "shop.other",
    "queue": "mail",
    "priority": 5,
    "payload": "[7]",
    "payload_version": 2,
    "unique_key": "key",
    "if_duplicate": IfDuplicate.SUPERSEDE,
    "limit_key": "account:1",
    "share": "ada",
    "about": "shop.order:2",
    "scheduled_for": T0 - DAY,
    "own_retry": RETRY.encode(),
    "own_attempts": 7,
    "own_timeout_seconds": 9.0,
}
DROPPED = {"deadline": LATER + DAY, "schedule": "nightly", "trace": "00-ab-cd-01"}


def rerun(store, number, *, to=10, actor=ACTOR, **options):
    ids = map(uid, count(to))
    return store.rerun([uid(number)], new_id=ids.__next__, actor=actor, now=T0, **options)[0]


def run(store, job, end=succeeded):
    store.enqueue([job])
    store.report([end(each) for each in claim(store)], now=T0)


def send(store, name, value="1"):
    return store.send_event(uid(1), name, value, actor=None, now=T0).result


def test_copy_runs_with_the_scheduled_time_and_leaves_the_job_alone(store, observe):
    run(store, new_job(1, tags='{"team": "shop"}', **KEPT, **DROPPED))
    before = observe().jobs[uid(1)]
    assert rerun(store, 1).rerun_as == uid(10)
    assert observe().jobs[uid(1)] == before
    assert observe().actions[-1].after == {"rerun_as": str(uid(10))}
    assert column(observe(), 10, "tags") == ({"team": "shop", RERUN_OF_TAG: str(uid(1))},)
    (copy,) = claim(store)
    assert (copy.payload, copy.scheduled_for, copy.deadline) == ("[7]", T0 - DAY, None)


@pytest.mark.on_databases
def test_each_column_is_either_kept_or_as_in_a_new_job(store):
    run(store, new_job(1, **KEPT, **DROPPED))
    rerun(store, 1)
    store.enqueue([new_job(11, due_at=T0)])
    original, copy, new = Job.objects.order_by("pk").values()
    own = {name: copy[name] for name in ("id", "created_at", "tags")} | {"unique_live": "key"}
    assert copy == new | {name: original[name] for name in KEPT} | own


def test_only_a_succeeded_job_is_rerun(store):
    run(store, new_job(1), gave_up)
    store.enqueue([new_job(2)])
    assert [rerun(store, number).result for number in (1, 2, 3)] == ["refused", "refused", "gone"]


def test_only_a_bulk_action_refuses_a_second_rerun(store):
    run(store, new_job(1))
    bulk = replace(ACTOR, part_of=1)
    results = [
        rerun(store, 1, to=to, actor=actor).result
        for to, actor in enumerate([bulk, bulk, ACTOR], 10)
    ]
    assert results == ["done", "refused", "done"]


@pytest.mark.parametrize("policy", IfDuplicate)
def test_copy_runs_despite_its_key_and_only_a_line_takes_a_second_one(store, policy):
    run(store, job_in_line(1, if_duplicate=policy))
    rerun(store, 1)
    expected = ("done", [(10,), (11,)]) if policy == "wait" else ("conflict", [(10,)])
    assert (rerun(store, 1, to=11).result, run_all_jobs(store)) == expected
    assert rerun(store, 1, to=12).result == "done"


@newest_wins
@pytest.mark.parametrize(("end", "remedy"), [(succeeded, "rerun"), (gave_up, "requeue")])
def test_outdated_arguments_are_not_rerun(store, policy, end, remedy):
    run(store, job_in_line(1, **policy))
    run(store, job_in_line(2, **policy), end)
    answer = rerun(store, 1)
    assert answer.result == "refused"
    assert answer.detail == f"job {uid(2)} has the same key and is newer: {remedy} that one"


@newest_wins
@pytest.mark.parametrize("end", [succeeded, gave_up])
def test_equal_arguments_are_not_outdated(store, policy, end):
    run(store, job_in_line(1, **policy))
    run(store, job_in_line(2, payload="[1]", **policy), end)
    assert rerun(store, 1).result == "done"


@newest_wins
def test_bulk_action_reruns_equal_arguments_once(store, policy):
    for number in (1, 2):
        run(store, job_in_line(number, payload="[]", **policy))
    bulk = replace(ACTOR, part_of=1)
    rerun(store, 2, actor=bulk)
    assert run_all_jobs(store) == [(10,)]
    assert rerun(store, 1, to=11, actor=bulk).result == "refused"


@newest_wins
def test_newer_job_is_a_conflict_until_it_is_cancelled(store, policy):
    run(store, job_in_line(1, **policy))
    store.enqueue([job_in_line(2, **policy)])
    assert rerun(store, 1).result == "conflict"
    store.cancel([uid(2)], actor=ACTOR, now=T0)
    assert rerun(store, 1).result == "done"


def test_copy_of_a_step_gets_its_own_workflow_while_the_other_steps_exist(store, observe):
    flow = NewWorkflow(id=uid(5), name="steps", steps={"one": uid(1), "two": uid(2)})
    second = new_job(2, workflow=flow.id, parents=((uid(1), EdgeMode.ON_SUCCESS),))
    store.start_workflow(flow, [new_job(1, workflow=flow.id), second])
    run_all_jobs(store)
    rerun(store, 2)
    assert observe().workflows[uid(11)].steps == {"one": uid(1), "two": uid(10)}
    assert run_all_jobs(store) == [(10,)]
    store.delete([uid(1)], actor=ACTOR, now=T0)
    assert rerun(store, 2, to=20).result == "refused"


@pytest.mark.parametrize(("from_step", "kept"), [(None, []), ("paid", []), ("go", ["paid"])])
def test_copy_keeps_only_earlier_steps_and_their_events(subject, from_step, kept):
    store, names = subject.store, ("paid", "go")
    job = leased(store)
    for name in names:
        send(store, name)
        save(subject, job, encode_wait_deadline(LATER), name=WaitKind.EVENT.key(name))
    store.report([succeeded(job)], now=T0)
    assert rerun(store, 1, from_step="typo").result == "refused"
    assert rerun(store, 1, from_step=from_step).result == "done"
    for key in (event_key, WaitKind.EVENT.key):
        assert [name for name in names if load_checkpoint(store, uid(10), key(name))] == kept


def test_only_a_dropped_event_can_be_sent_again(store, observe):
    store.enqueue([new_job(1)])
    for name in ("paid", "go"):
        send(store, name)
    store.drop_events(uid(1), ["go", "unknown"], actor=ACTOR, now=T0)
    assert observe().actions[-1].before == {"events": ["go", "unknown"]}
    assert [send(store, name, "2") for name in ("paid", "go")] == ["conflict", "done"]
    assert load_checkpoint(store, uid(1), event_key("go")).value == "2"
