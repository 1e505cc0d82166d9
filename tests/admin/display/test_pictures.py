"""Pictures say what the tables say, for thirty steps and for thousands."""

import re
from datetime import timedelta
from uuid import UUID

import pytest
from django.urls import reverse
from django.utils import timezone

from backwave_django import monitor
from backwave_django.admin.display.graph import MAX_COLUMNS, MAX_ROWS, draw_workflow_diagram
from backwave_django.core.lifecycle.states import JobState
from backwave_django.monitor.workflows import GraphNode, WorkflowGraph
from tests.admin.conftest import VIEW_PERMISSIONS, checked_html
from tests.support.factories import (
    AttemptCountFactory,
    DependencyFactory,
    JobFactory,
    LeaseFactory,
    OutcomeFactory,
    ScheduleFactory,
    WorkflowFactory,
)

SECOND = timedelta(seconds=1)
MINUTE = timedelta(minutes=1)


def node(number, state=JobState.SUCCEEDED):
    return GraphNode(UUID(int=number), "imports.part", state, f"part {number}")


def picture(nodes, edges):
    pairs = tuple((UUID(int=parent), UUID(int=child)) for parent, child in edges)
    return draw_workflow_diagram(
        WorkflowGraph(tuple(nodes), pairs), url=lambda _bunch: "", state=str
    )


def test_parents_stand_left_of_their_children():
    found = picture([node(3), node(2), node(1)], [(1, 2), (2, 3), (1, 3)])
    places = {box.label: float(box.x) for box in found.boxes}
    assert places["part 1"] < places["part 2"] < places["part 3"]
    assert len(found.lines) == 3


def test_thousands_of_jobs_share_boxes_but_a_failure_has_its_own():
    parts = [node(number) for number in range(2, 3_000)]
    parts[1_500] = node(1_502, JobState.DEAD_LETTERED)
    found = picture([node(1), *parts], [(1, part.id.int) for part in parts])
    assert [(box.label, box.kind) for box in found.boxes] == [
        ("part 1", "succeeded"),
        ("part 1502", "dead-lettered"),
        ("imports.part × 2,997", "succeeded"),  # noqa: RUF001 - a sign of multiplication
    ]
    assert len(found.lines) == 2


def test_long_chain_is_cut_around_its_failure():
    states = {700: JobState.DEAD_LETTERED}
    chain = [node(number, states.get(number, JobState.SUCCEEDED)) for number in range(1, 1_000)]
    found = picture(chain, [(number, number + 1) for number in range(1, 999)])
    assert found.cut
    assert len(found.boxes) == MAX_COLUMNS <= 2 * MAX_ROWS
    assert "part 700" in [box.label for box in found.boxes]


@pytest.mark.django_db
def test_workflow_shows_its_failure_above_its_steps(login_with):
    flow = WorkflowFactory.create()
    parent = JobFactory.create(
        workflow=flow.pk, state="dead_lettered", run=1, wire_name="imports.parse"
    )
    OutcomeFactory.create(job=parent, message="supplier file has 0 rows")
    child = JobFactory.create(workflow=flow.pk, state="cancelled", cause="parent")
    DependencyFactory.create(parent=parent, child=child, settled=True)
    page = reverse("admin:backwave_workflow_change", args=[flow.pk])
    text = checked_html(login_with("view_workflow", "view_job", "view_job_sensitive").get(page))
    assert "Step imports.parse failed." in text
    assert text.index("supplier file has 0 rows") < text.index("<rect")
    text = checked_html(login_with("view_workflow").get(page))
    assert "TimeoutError" in text
    assert "supplier file" not in text
    assert reverse("admin:backwave_job_change", args=[parent.pk]) not in text


@pytest.mark.django_db
def test_schedule_that_fails_every_time_is_not_green(login_with):
    now = timezone.now()
    hour = 4 if now.hour in {1, 2} else 2  # A run that has just passed is not on the chart.
    for name, states in {
        "broken": ["leased", "dead_lettered", "dead_lettered", "expired", "succeeded"],
        "shaky": ["dead_lettered", "succeeded", "dead_lettered"],
    }.items():
        ScheduleFactory.create(
            name=name, cron=f"0 {hour} * * *", cursor=now, next_at=now + 60 * MINUTE
        )
        for number, state in enumerate(states):
            JobFactory.create(schedule=name, scheduled_for=now - number * MINUTE, state=state)
    views = monitor.read_schedule_views(clock=now)
    assert [(view.schedule.name, view.label) for view in views] == [
        ("broken", "failing"),
        ("shaky", "active"),
    ]
    text = checked_html(
        login_with(*VIEW_PERMISSIONS, "view_schedule").get(
            reverse("admin:backwave_schedule_changelist")
        )
    )
    assert "The last scheduled runs failed." in text
    assert f"The busiest time is {hour} a.m.: 2 runs start within 15 minutes." in text


@pytest.mark.django_db
def test_job_shows_how_long_it_waited_and_ran(login_with):
    now = timezone.now()
    job = JobFactory.create(state="leased", run=2, spent=1, created_at=now - 20 * MINUTE)
    started = now - 18 * MINUTE
    OutcomeFactory.create(job=job, run=1, started_at=started, finished_at=started + 30 * SECOND)
    LeaseFactory.create(job=job, acquired_at=started + 5 * MINUTE, expires_at=now + MINUTE)
    response = login_with().get(reverse("admin:backwave_job_change", args=[job.pk]))
    checked_html(response)
    timeline = response.context["timeline"]
    assert [text for _x, _y, text in timeline.texts] == ["2 min", "4 min 30 s"]
    assert [box.title for box in timeline.boxes] == ["Attempt 1: failed → scheduled", "running"]
    assert timeline.boxes[0].label == "30 s"


@pytest.mark.django_db
@pytest.mark.parametrize(
    ("good", "bad", "labels"),
    [(3, 1, ["3", "1", "0"]), (600, 1, ["600", "0"]), (0, 9, ["0", "9"])],
)
def test_main_chart_needs_no_jobs_and_labels_its_zero_line(admin_client, good, bad, labels):
    AttemptCountFactory.create(number=good)
    AttemptCountFactory.create(number=bad, kind="failed")
    response = admin_client.get(reverse("admin:app_list", args=["backwave"]))
    assert f"{good} succeeded, {bad} failed" in checked_html(response)
    assert re.findall(r'<text x="-6" y="[\d.]+%">(\d+)<', response.text)[: len(labels)] == labels


@pytest.mark.django_db
@pytest.mark.parametrize(("model", "key"), [("queue", "a_b"), ("jobtype", "a_b")])
def test_queue_and_type_have_charts_of_three_spans(admin_client, model, key):
    for number, hours in ((1, 0), (2, 5), (4, 150), (8, 170)):
        at = timezone.now() - timedelta(hours=hours) - 5 * MINUTE
        sums = {"wait_seconds": 0.2 * number, "run_seconds": 5 * number}
        AttemptCountFactory.create(queue=key, wire_name=key, number=number, period=at, **sums)
    AttemptCountFactory.create(number=16)
    page = reverse(f"admin:backwave_{model}_change", args=[key])
    for span, number in (("1h", 1), ("24h", 3), ("7d", 7), ("never", 3)):
        text = checked_html(admin_client.get(page, {"span": span}))
        assert f'aria-label="{number} succeeded, 0 failed"' in text
        assert "p50 200 ms, p95 290 ms" in text
        assert "p50 5 s, p95 6.8 s" in text
