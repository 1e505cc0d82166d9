import pytest

from backwave_django.core.lifecycle import owners
from backwave_django.core.lifecycle.owners import ClosedOwner, Obstacle, VisitStage
from tests.support.builders import DAY, HOUR, MINUTE, SECOND, T0, uid

CLOSED = ClosedOwner("acme", closed_at=T0, closing_id=uid(5), visit_at=T0)
ERASING = owners.plan_erasure(CLOSED, at=T0, now=T0)


def pass_stages(owner, *, now=T0):
    stages = []
    while owner.visit_at <= now:
        stages.append(owner.stage)
        owner = owners.finish_stage(owner, now=now)
    return stages, owner


@pytest.mark.parametrize(("erase_in", "visit_in"), [(None, DAY), (HOUR, HOUR), (30 * DAY, DAY)])
def test_visit_before_an_erasure_only_stops_jobs(erase_in, visit_in):
    owner = CLOSED._replace(erase_at=erase_in and T0 + erase_in)
    assert pass_stages(owner) == ([VisitStage.STOP_JOBS], owner._replace(visit_at=T0 + visit_in))


def test_erasure_passes_every_stage_and_keeps_its_first_time():
    stages, erased = pass_stages(ERASING)
    assert (stages, erased.erased_at, erased.visit_at) == (list(VisitStage), T0, T0 + DAY)
    assert pass_stages(erased, now=T0 + DAY)[1].erased_at == T0


def test_next_stage_reads_from_the_beginning():
    owner = owners.continue_after(ERASING, ended_at=T0, job_id=uid(9), now=T0)
    assert (owner.after_ended_at, owner.after_id) == (T0, uid(9))
    assert owners.finish_stage(owner, now=T0) == ERASING._replace(stage=VisitStage.CHECK_JOBS)


@pytest.mark.parametrize(
    ("stage", "later_stages"),
    [
        (VisitStage.STOP_JOBS, []),
        (VisitStage.CHECK_JOBS, []),
        (VisitStage.DELETE_JOBS, [VisitStage.DELETE_REST]),
    ],
)
def test_first_obstacle_holds_the_erasure_up(stage, later_stages):
    owner = ERASING._replace(stage=stage)
    owner = owners.note_obstacle(owner, Obstacle.SHARED_WORK, job_id=uid(1), now=T0)
    owner = owners.note_obstacle(owner, Obstacle.LOCKED_ROW, job_id=uid(2), now=T0)
    stages, owner = pass_stages(owner)
    assert (stages, owner.erased_at) == ([stage, *later_stages], None)
    assert (owner.obstacle, owner.obstacle_job) == (Obstacle.SHARED_WORK, uid(1))


@pytest.mark.parametrize(
    ("held_up_for", "pause"), [(0 * SECOND, SECOND), (4 * MINUTE, MINUTE), (DAY, HOUR)]
)
def test_pauses_grow_while_a_visit_stays_incomplete(held_up_for, pause):
    owner = CLOSED._replace(held_up_since=T0 - held_up_for)
    owner = owners.note_obstacle(owner, Obstacle.LOCKED_ROW, job_id=uid(1), now=T0)
    _stages, owner = pass_stages(owner)
    assert (owner.visit_at, owner.obstacle) == (T0 + pause, None)


def test_id_tells_which_jobs_came_later_if_the_clock_stands_still():
    late = [CLOSED.was_closed_before(created_at=T0, job_id=uid(number)) for number in (4, 6)]
    assert late == [False, True]
