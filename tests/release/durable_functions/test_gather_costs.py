"""What a gather costs in statements and objects, and the format of its snapshot."""

import pytest
from django.db import connection
from django.db.models.signals import post_init
from django.test.utils import CaptureQueriesContext

import backwave_django as backwave
from backwave_django.core.lifecycle.checkpoints import ReplayMarker
from backwave_django.jobs.payload.codec import decode
from backwave_django.models import Checkpoint, Job
from tests.release.durable_functions.conftest import DAY, ctx
from tests.release.durable_functions.jobs import part


@backwave.job("costs.report")
def report():
    ctx().progress(1, 2, "half")
    return {"$uuid": 'ä "quoted"\n'}


def gather_parts():
    ctx().gather("parts", [part.s(fails=False) for _ in range(20)])


def test_gather_links_its_parts_once(start):
    with CaptureQueriesContext(connection) as statements:
        assert start(gather_parts).wait(DAY).state == "succeeded"
    links = [each for each in statements if "pending_parents = pending_parents +" in each["sql"]]
    assert len(links) == 1


@pytest.fixture
def loaded_jobs():
    """The IDs of the ``Job`` instances that are made."""
    ids = []

    def add(instance, **_):
        ids.append(instance.pk)

    post_init.connect(add, sender=Job)
    yield ids
    post_init.disconnect(add, sender=Job)


def test_gather_makes_no_model_instances_of_its_parts(start, loaded_jobs):
    handle = start(gather_parts).wait(DAY)
    assert (handle.state, set(loaded_jobs) - {handle.id}) == ("succeeded", set())


def test_snapshot_has_the_format_that_earlier_releases_read(start):
    seen = []

    def body():
        (handle,) = ctx().gather("parts", [report.options(tags={"$date": "ä"}, priority=3).s()])
        seen.append(handle.record)
        ctx().snooze("night", DAY)

    assert start(body).wait(2 * DAY).state == "succeeded"
    record, replayed = seen
    assert replayed == record
    snapshot = Checkpoint.objects.get(name=ReplayMarker.PARTS.key("parts", 1))
    assert decode(snapshot.value) == [
        {
            "id": record.id,
            "wire_name": "costs.report",
            "queue": "default",
            "state": "succeeded",
            "cause": record.cause,
            "priority": 3,
            "run": 1,
            "spent": record.spent,
            "due_at": record.due_at,
            "deadline": None,
            "created_at": record.created_at,
            "terminal_at": record.terminal_at,
            "tags": {"$date": "ä"},
            "output": record.output,
            "progress": [1, 2, "half"],
        }
    ]
