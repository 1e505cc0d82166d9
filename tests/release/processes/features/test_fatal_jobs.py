"""Jobs that kill their process, those that ran beside them, and those that must not start twice."""

from collections import Counter

import pytest

from backwave_django.core.lifecycle.trials import FIRST_TRIAL
from backwave_django.models import Job
from tests.release.processes.app import jobs
from tests.release.processes.processes import children_of
from tests.support.waiting import until


def ends() -> Counter[tuple[object, ...]]:
    return Counter(Job.objects.values_list("wire_name", "state", "cause", "spent"))


def test_three_killers_beside_twelve_neighbours(runner, ledger, is_on_pool):
    neighbours = jobs.until.enqueue_many([(str(runner.gate),)] * 12)
    # Neither process has room for all neighbours, so each killer is beside some of them.
    parent = runner.runpumps("--processes", "2", POOL_SIZE=8, LEASE_DURATION=600)
    runner.until(lambda: len(ledger.of("start")) == 12)
    killers = jobs.die.enqueue_many([("segfault",), ("1",), ("kill",)])
    runner.until(lambda: Job.objects.filter(state="dead_lettered").count() == 3)
    hit = set(Job.objects.filter(wire_name="field.until", lost=1).values_list("pk", flat=True))
    said = {each.explain()[-1].code for each in neighbours if each.id in hit}
    assert said == (set() if is_on_pool else {"lost"})
    print(Counter(each.explain()[-1].text for each in (*killers, *neighbours)))  # noqa: T201
    runner.open_gate()
    runner.until(lambda: Job.objects.filter(state="succeeded").count() == 12)
    assert ends() == {
        ("field.until", "succeeded", "succeeded", 0): 12,
        ("field.die", "dead_lettered", "crashed", 3): 3,
    }
    starts = Counter(entry.job_id for entry in ledger.of("start"))
    print("starts of killers:", [starts[killer.id] for killer in killers])  # noqa: T201
    # The first start of some was in a process that they shared, and so was that of neighbours.
    assert all(3 <= starts[killer.id] <= 4 for killer in killers)
    assert all(starts[neighbour.id] <= 3 for neighbour in neighbours)
    for killer in killers:
        assert "killed its own process (3 times in a row)" in killer.explain()[0].text
    parent.terminate()
    assert parent.wait() == 0


@pytest.mark.long
def test_async_killer_is_found_with_few_processes_and_costs_its_neighbours_nothing(runner, ledger):
    count = 23
    jobs.await_file.enqueue_many([(str(runner.gate),)] * count)
    jobs.adie.enqueue()
    for _ in range(2):
        assert runner.runpumps(POOL_SIZE=50, LEASE_DURATION=600).wait() == -9
    before = len(ledger.of("start"))
    process = runner.runpumps(POOL_SIZE=50, LEASE_DURATION=600)

    def waiting() -> int:
        neighbours = Job.objects.filter(wire_name="field.await_file").in_bulk()
        return sum(entry.job_id in neighbours for entry in ledger.of("start")[before:])

    until(lambda: waiting() >= FIRST_TRIAL.at_once)
    jobs.until.enqueue(__file__).wait(60)  # other jobs run meanwhile
    assert waiting() == FIRST_TRIAL.at_once
    runner.open_gate()
    until(lambda: not Job.objects.filter(terminal_at=None).exists())
    assert ends() == {
        ("field.await_file", "succeeded", "succeeded", 0): count,
        ("field.until", "succeeded", "succeeded", 0): 1,
        ("field.adie", "dead_lettered", "crashed", 3): 1,
    }
    process.terminate()
    assert process.wait() == 0


@pytest.mark.long
def test_no_exit_code_of_a_job_ends_the_other_processes(runner, ledger):
    parent = runner.runpumps("--processes", "2")
    # Each means something where a process ends by itself: drained, halted, left jobs behind.
    jobs.die.enqueue_many([("0",), ("3",), ("4",)])
    runner.until(lambda: ends() == {("field.die", "dead_lettered", "crashed", 3): 3})
    assert [*map(len, (children_of(parent.pid), ledger.of("finish")))] == [2, 0]
    parent.terminate()
    assert parent.wait() == 0


def test_what_must_not_start_twice_ends_when_its_process_is_killed_or_shut_down(runner, ledger):
    for end in ("kill", "terminate"):
        handle = jobs.pay.enqueue(str(runner.gate))
        process = runner.runpumps(SHUTDOWN_TIMEOUT=0.5)
        runner.until(lambda: any(each.job_id == handle.id for each in ledger.of("start")))  # noqa: B023
        getattr(process, end)()
        process.wait()
        assert runner.runpumps("--drain").wait() == 0
        assert len([each for each in ledger.of("start") if each.job_id == handle.id]) == 1
        assert "must not start twice" in handle.explain()[0].text
    assert ends() == {("field.pay", "dead_lettered", "interrupted", 0): 2}
