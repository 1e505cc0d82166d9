"""The code of a release is checked against the jobs that wait, before it is deployed."""

from datetime import timedelta
from io import StringIO

import pytest
from django.core.management import call_command
from django.utils import timezone

import backwave_django as backwave
from backwave_django.jobs.declare.registry import registry
from backwave_django.models import Checkpoint, Job
from backwave_django.testing import Harness
from tests.support.factories import T0, JobFactory, ScheduleFactory

pytestmark = pytest.mark.django_db(transaction=True)


@backwave.job("preflight.charge", version=3)
def charge(order: int, currency: str) -> None:
    """A body that never runs here."""


@charge.upcast(from_version=2)
def _no_currency(values: dict[str, object]) -> dict[str, object]:
    return {"order": values["order"], "currency": "EUR"}


def preflight() -> tuple[list[str], int]:
    out = StringIO()
    try:
        call_command("backwave_preflight", stdout=out, no_color=True)
    except SystemExit as end:
        return out.getvalue().splitlines(), int(end.code or 0)
    return out.getvalue().splitlines(), 0


def stored(**fields: object) -> Job:
    job: Job = JobFactory.create(
        **{
            "wire_name": "preflight.charge",
            "payload": '{"args": [], "kwargs": {"order": 7}}',
            "payload_version": 3,
            **fields,
        }
    )
    return job


def test_a_release_that_runs_everything_passes():
    charge.enqueue(7, "EUR")
    assert preflight() == (["This code can run the 1 waiting job and all schedules."], 0)
    charge.options(delay=60).enqueue(7, "EUR")
    stored(payload_version=2)
    assert preflight() == (["This code can run all 3 waiting jobs and all schedules."], 0)


def test_each_problem_is_named_with_the_jobs_it_strands():
    for _number in range(3):
        stored()
    stored(wire_name="preflight.gone", limit_key="gateway")
    stored(payload_version=9)
    stored(payload="[")
    stored(payload_version=2, payload='{"args": [], "kwargs": {}}')
    ScheduleFactory.create(name="nightly", wire_name="preflight.gone", owner=None)
    ScheduleFactory.create(name="of code", wire_name="preflight.gone", owner="shop")
    lines, code = preflight()
    assert code == 1
    found = "\n".join(sorted(lines[:-1]))
    assert (
        "!! strands 3 jobs of preflight.charge: missing a required argument: 'currency'; it takes "
        "(order, currency)" in found
    )
    assert "!! strands 1 job of preflight.gone: unknown type" in found
    assert "!! strands schedule nightly with preflight.gone: unknown type" in found
    assert "of code" not in found
    assert "the payload has version 9, this process knows 3" in found
    assert "the upcaster from version 2 raised KeyError" in found
    assert len(lines) == 7


def test_ended_jobs_are_nobodys_concern():
    ended = charge.enqueue(7, "EUR")
    ended.cancel(actor="test")
    Job.objects.filter(pk=ended.id).update(wire_name="preflight.gone")
    assert registry.find("preflight.gone") is None
    assert preflight()[1] == 0


def test_waiting_observer_passes():
    backwave.on_outcome("cancelled", jobs=charge)(backwave.job("preflight.tell")(lambda _e: None))
    charge.enqueue(7, "EUR").cancel(actor="test")
    assert preflight() == (["This code can run the 1 waiting job and all schedules."], 0)


def test_job_that_has_saved_a_handle_passes():
    @backwave.job("preflight.order")
    def order(ctx=backwave.context()):
        ctx.remember("charge", lambda: charge.enqueue(7, "EUR"))
        ctx.wait_for("delivery", timeout="1 day")

    with Harness() as harness:
        order.enqueue()
        harness.run_until_idle()
        assert preflight() == (["This code can run the 1 waiting job and all schedules."], 0)


@charge.upcast_position(from_version=2)
def _with_a_sheet(position: dict[str, int]) -> list[int]:
    return [0, position["row"]]


def test_saved_positions_and_answers_are_read():
    for name, value, version in (
        ("", '{"row": 7}', 2),
        ("", "7", 2),
        ("", "7", 4),
        ("paid", "[", 3),
    ):
        saved = {"name": name, "value": value, "version": version, "run": 1, "saves": 1}
        Checkpoint.objects.create(job_id=charge.enqueue(7, "EUR").id, saved_at=T0, **saved)
    lines, code = preflight()
    assert code == 1
    assert sorted(line.split(": ")[1] for line in lines[:-1]) == [
        "reading a saved position of version 2 raised TypeError",
        "reading a saved result of version 3 raised UndecodablePayload",
        "version 4 of the job type saved the value, this process knows version 3",
    ]


@pytest.mark.parametrize(
    ("group", "days", "is_warned"),
    [
        ({"QUEUES": ["books"], "RETENTION": {"SUCCEEDED": timedelta(days=2555)}}, 30, True),
        ({"QUEUES": ["books"], "RETENTION": {"SUCCEEDED": None}}, 1, True),
        ({"QUEUES": ["books"]}, 30, True),
        ({"QUEUES": ["books"]}, 1, False),
        ({"QUEUES": ["books", "ledger"], "RETENTION": {"SUCCEEDED": None}}, 30, False),
    ],
)
def test_renamed_queue_does_not_lose_its_retention_silently(settings, group, days, is_warned):
    ended = {"state": "succeeded", "cause": "succeeded"}
    for queue in ("books", "ledger"):
        stored(queue=queue, terminal_at=timezone.now() - timedelta(days=days), **ended)
    settings.BACKWAVE = {"GROUPS": {"default": group}}
    (*warnings, _verdict), code = preflight()
    assert (["'ledger'" in line for line in warnings], code) == ([True] * is_warned, 0)


def test_job_from_before_its_parameter_became_a_batch_is_named():
    @backwave.job("preflight.index", batch=backwave.Batch(9))
    def index(ids: list[int]) -> None:
        """A body that never runs here."""

    stored(wire_name="preflight.index", payload='{"args": [7], "kwargs": {}}', payload_version=1)
    lines, code = preflight()
    assert (code, "ids must be a list" in lines[0]) == (1, True)
