"""What it may cost to sample attempts that have many tasks."""

import asyncio

import pytest

from backwave_django.pumps.attempts.assignment import Assignment
from backwave_django.pumps.attempts.sampling import read_stacks
from backwave_django.pumps.event_loop.task_groups import AttemptTasks
from tests.support.interpreter import HAS_GIL
from tests.support.pumps.attempts import build_leased_job, call_on_new_thread


async def hang():
    await asyncio.Future()  # hangs here


@pytest.mark.skipif(not HAS_GIL, reason="reading other threads' frames is unsafe without the GIL")
def test_burst_of_samples_reads_fewer_tasks_and_says_so():
    async def sample():
        job = build_leased_job("a")
        assignment = Assignment(job, tasks=AttemptTasks(job, pump=None))
        for _ in range(1_000):
            assignment.tasks.add(asyncio.create_task(hang()))
        await asyncio.sleep(0)
        burst = [read_stacks(assignment) for _ in range(12)]
        return burst, await asyncio.to_thread(read_stacks, assignment)

    burst, from_other_thread = call_on_new_thread(lambda: asyncio.run(sample()))
    assert burst[0].endswith("# hangs here\n")
    assert burst[-1] == burst[0] + "... 990 more tasks, not sampled ...\n"
    # Routine samples take nothing from the budget of timeouts, which the pump's thread samples.
    assert from_other_thread == burst[0]
