"""Jobs that operators move to another queue or priority, or delete."""

from backwave_django.core.contract import Store
from backwave_django.core.lifecycle.states import JobState
from backwave_django.core.lifecycle.workflows import NewWorkflow
from tests.conformance.summaries import column
from tests.support.builders import ACTOR, HOUR, T0, claim_request, edges_to, new_job, uid
from tests.support.store.operators import (
    DONE,
    GONE,
    NOW,
    REFUSED,
    Observe,
    audited,
    end,
    told,
)


def test_move_changes_the_queue_or_the_priority_of_what_waits(
    store: Store, observe: Observe
) -> None:
    store.enqueue([new_job(1, queue="mail", priority=3), new_job(2, parents=edges_to(1))])
    moved = store.move([uid(1), uid(2)], queue="bulk", priority=None, actor=ACTOR, now=NOW)
    assert told(moved) == [(1, DONE, "scheduled"), (2, DONE, "awaiting")]
    store.move([uid(1)], queue=None, priority=-7, actor=ACTOR, now=NOW)
    assert column(observe(), 1, "queue", "priority") == ("bulk", -7)
    assert column(observe(), 2, "queue", "priority") == ("bulk", 0)
    assert audited(observe())[-1][3:] == (
        {"queue": "bulk", "priority": 3},
        {"queue": "bulk", "priority": -7},
        "done",
    )
    assert not store.claim(claim_request("mail"), now=NOW).jobs
    (job,) = store.claim(claim_request("bulk"), now=NOW).jobs
    assert job.job_id == uid(1)


def test_move_refuses_what_runs_or_has_ended(store: Store) -> None:
    store.enqueue([new_job(1), new_job(2)])
    store.claim(claim_request(limit=1), now=T0)
    store.cancel([uid(2)], actor=ACTOR, now=T0)
    ids = [uid(1), uid(2), uid(404)]
    answers = store.move(ids, queue="bulk", priority=1, actor=ACTOR, now=NOW)
    assert told(answers) == [(1, REFUSED, "leased"), (2, REFUSED, "cancelled"), (404, GONE, None)]


def test_delete_removes_ended_jobs_with_everything_that_belongs_to_them(
    store: Store, observe: Observe
) -> None:
    store.enqueue([new_job(1, unique_key="k"), new_job(2, parents=edges_to(1)), new_job(3)])
    store.cancel([uid(1)], actor=ACTOR, now=T0)
    answers = store.delete([uid(2), uid(1), uid(3), uid(404)], actor=ACTOR, now=NOW)
    assert told(answers) == [
        *((2, DONE, None), (1, DONE, None)),
        *((3, REFUSED, JobState.SCHEDULED), (404, GONE, None)),
    ]
    seen = observe()
    assert (set(seen.jobs), set(seen.outcomes), seen.edges) == ({uid(3)}, set(), {})
    assert audited(seen)[-4:] == [
        *[("delete", "job", "", {}, {}, "done")] * 2,
        ("delete", "job", str(uid(3)), {"state": "scheduled"}, {}, "refused"),
        ("delete", "job", str(uid(404)), {}, {}, "gone"),
    ]


def test_delete_refuses_what_live_jobs_need(store: Store, observe: Observe) -> None:
    store.enqueue([new_job(1), new_job(2, parents=edges_to(1)), new_job(3, workflow=uid(9))])
    store.enqueue([new_job(4, workflow=uid(9), due_at=T0 + HOUR)])
    end(store, well=True)
    answers = store.delete([uid(1), uid(3)], actor=ACTOR, now=NOW)
    assert told(answers) == [(1, REFUSED, "succeeded"), (3, REFUSED, "succeeded")]
    assert len(observe().jobs) == 4


def test_workflow_is_deleted_with_its_last_job(store: Store, observe: Observe) -> None:
    flow = NewWorkflow(id=uid(9), name="checkout")
    store.start_workflow(flow, [new_job(1, workflow=uid(9)), new_job(2, workflow=uid(9))])
    store.cancel([uid(1), uid(2)], actor=ACTOR, now=T0)
    store.delete([uid(1)], actor=ACTOR, now=NOW)
    assert set(observe().workflows) == {uid(9)}
    store.delete([uid(2)], actor=ACTOR, now=NOW)
    assert observe().workflows == {}
