"""A module keeps one event loop for its jobs, and with it the context of the first job."""

import asyncio
import threading

import pytest

import backwave_django as backwave
from tests.jobs.owners.conftest import owner_of
from tests.support.pumps.running import RunningNode
from tests.support.waiting import PATIENCE_SECONDS, until


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("owners", [("acme", "globex", None), (None, "acme", "globex")])
def test_work_that_starts_in_a_kept_loop_belongs_to_the_job_that_runs_the_loop(owners):
    child = backwave.job("owners.child")(lambda: None)
    runner = asyncio.Runner()
    may_end = threading.Event()
    seen = []

    async def enqueue_child():
        return backwave.current_owner(), await child.aenqueue()

    @backwave.job("owners.parent")
    def parent():
        seen.append(runner.run(enqueue_child()))
        may_end.wait(PATIENCE_SECONDS)

    with RunningNode():
        for count, owner in enumerate(owners, start=1):
            with backwave.owned_by(owner):
                parent.enqueue()
            until(lambda count=count: len(seen) == count)
        may_end.set()
    runner.close()
    assert [(owner, owner_of(handle)) for owner, handle in seen] == [(x, x) for x in owners]
