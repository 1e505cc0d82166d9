"""What happens in the middle of a call that serves several jobs, with real workers."""

import pytest
from django.contrib.auth.models import Group

from backwave_django import operations
from backwave_django.models import Job, Lease, Outcome
from tests.release.processes.app.batch_jobs import (
    DEAF,
    FATAL,
    HANGING,
    REJECTED,
    aindex,
    apush,
    embed,
    index,
    index_apart,
    push,
    push_in_bulk,
    push_once,
    push_slowly,
    push_unchecked,
    read_calls,
)

FAST_HEARTBEATS = {"HEARTBEAT_INTERVAL": 0.3}


def enqueue(job_type, items, *arguments):
    return job_type.enqueue_many([([item], *arguments) for item in items])


def await_ends(runner):
    runner.until(lambda: not Job.objects.filter(terminal_at=None).exists())
    return list(Job.objects.order_by("id").values_list("state", "spent"))


@pytest.fixture
def await_calls(runner, ledger):
    def wait(count):
        runner.until(lambda: len(read_calls(ledger.path)) >= count)
        return read_calls(ledger.path)

    return wait


def test_drain_runs_full_calls_without_their_wait(runner, ledger):
    enqueue(aindex, [1, 2, REJECTED, 4, 5])
    assert runner.runpumps("--drain").wait() == 0
    assert sorted(read_calls(ledger.path)) == [[1, 2, REJECTED, 4], [5]]
    assert [state for state, _spent in await_ends(runner)].index("dead_lettered") == 2


def test_call_goes_on_for_the_jobs_that_are_neither_cancelled_nor_lost(runner, await_calls):
    leader, lost, _other = enqueue(index, [1, 2, 3], str(runner.gate))
    runner.runpumps(**FAST_HEARTBEATS)
    await_calls(1)
    leader.cancel(actor="ada")
    Lease.objects.filter(job_id=lost.id).delete()
    renewed = Lease.objects.get(job_id=leader.id).expires_at
    for _ in range(2):
        renewed = runner.until(lambda at=renewed: Lease.objects.filter(expires_at__gt=at).first())
        renewed = renewed.expires_at
    runner.open_gate()
    assert await_ends(runner) == [("succeeded", 0)] * 3
    assert await_calls(2) == [[1, 2, 3], [2]]


def test_call_stops_once_all_its_jobs_are_cancelled(runner, await_calls):
    handles = enqueue(index, [1, 2, 3], str(runner.gate))
    runner.runpumps(**FAST_HEARTBEATS)
    await_calls(1)
    for handle in handles:
        handle.cancel(actor="ada")
    assert await_ends(runner) == [("cancelled", 0)] * 3


def test_slow_calls_of_one_type_keep_no_other_batch_from_a_free_slot(runner, await_calls):
    enqueue(embed, range(4_100), str(runner.gate))
    runner.runpumps(POOL_SIZE=8)
    await_calls(4)
    enqueue(index, [1, 2, 3, 4])
    assert await_calls(5)[4:] == [[1, 2, 3, 4]]


@pytest.mark.smoke
def test_only_the_item_that_hangs_times_out(runner):
    enqueue(index.options(timeout=0.5, max_attempts=2), [1, HANGING, 3])
    runner.runpumps()
    assert await_ends(runner) == [("succeeded", 0), ("dead_lettered", 2), ("succeeded", 0)]


def test_only_the_item_that_kills_its_process_is_blamed(runner):
    enqueue(index_apart, [1, FATAL, REJECTED, 4])
    runner.runpumps()
    assert await_ends(runner)[::3] == [("succeeded", 0)] * 2
    assert list(Job.objects.order_by("id").values_list("cause", flat=True))[1:3] == [
        "crashed",
        "gave_up",
    ]


@pytest.mark.parametrize("is_killed", [True, False], ids=["kill", "deploy"])
def test_jobs_of_a_stopped_worker_come_back_in_full_calls(runner, await_calls, is_killed):
    enqueue(index, range(8), str(runner.gate))
    worker = runner.runpumps(SHUTDOWN_TIMEOUT=2)
    await_calls(2)
    if is_killed:
        worker.kill()
    else:
        worker.terminate()
        assert worker.wait() == 0
    runner.open_gate()
    runner.runpumps()
    assert await_ends(runner) == [("succeeded", 0)] * 8
    assert sorted(await_calls(4)) == [[0, 1, 2, 3]] * 2 + [[4, 5, 6, 7]] * 2


@pytest.mark.parametrize("stop", ["timeout", "deploy"])
@pytest.mark.parametrize(
    ("job_type", "pool"),
    [(push, "threads"), (apush, "threads"), (push, "processes")],
    ids=["thread", "async", "process"],
)
def test_each_item_is_sent_once_although_its_call_is_stopped(
    runner, await_calls, job_type, pool, stop
):
    bound = job_type.options(timeout=1 if stop == "timeout" else 600, max_attempts=50)
    bound.enqueue_many([(ids, str(runner.gate)) for ids in ([1], [2, REJECTED, HANGING], [3])])
    worker = runner.runpumps(POOL_TYPE=pool, POOL_SIZE=1, SHUTDOWN_TIMEOUT=4)
    await_calls(3)
    if stop == "deploy":
        worker.terminate()
        assert worker.wait() == 0
    runner.until(Outcome.objects.exists)
    runner.open_gate()
    if stop == "deploy":
        runner.runpumps()
    states = [state for state, _spent in await_ends(runner)]
    assert states == ["succeeded", "dead_lettered", "succeeded"]
    assert sorted(await_calls(5)) == [[HANGING], [REJECTED], [1], [2], [3]]


@pytest.mark.parametrize("pool", ["threads", "processes"])
def test_deploy_keeps_the_done_items_of_a_function_that_never_checks(runner, await_calls, pool):
    push_slowly.enqueue_many([(ids, str(runner.gate)) for ids in ([0], [*range(1, 99)])])
    worker = runner.runpumps(POOL_TYPE=pool, POOL_SIZE=1, SHUTDOWN_TIMEOUT=2, LEASE_DURATION=3)
    *done, _in_flight = await_calls(5)
    worker.terminate()
    worker.wait()
    runner.open_gate()
    runner.runpumps()
    assert [state for state, _spent in await_ends(runner)] == ["succeeded"] * 2
    calls = await_calls(99)
    assert [calls.count(call) for call in done] == [1] * len(done)
    assert {item for (item,) in calls} == set(range(99))


@pytest.mark.parametrize(
    ("job_type", "count", "requests"),
    [(push_in_bulk, 500, 50), (push_once, 9, 1)],
    ids=["many requests", "one request"],
)
def test_deploy_lets_a_function_report_on_its_whole_request(
    runner, await_calls, job_type, count, requests
):
    job_type.enqueue([*range(count)], str(runner.gate))
    worker = runner.runpumps(SHUTDOWN_TIMEOUT=3)
    await_calls(1)
    worker.terminate()
    assert worker.wait() == 0
    runner.open_gate()
    runner.runpumps()
    await_ends(runner)
    assert [item for call in await_calls(requests) for item in call] == [*range(count)]


@pytest.mark.parametrize("lists", [([1], [2, HANGING, 3]), ([1, 2], [HANGING], [3])])
def test_exclusive_call_keeps_its_done_items_although_it_hangs_through_a_deploy(
    runner, await_calls, lists
):
    operations.set_limit(f"queue:{push_unchecked.queue}", number=1, actor="ada")
    push_unchecked.enqueue_many([(ids, str(runner.gate)) for ids in lists])
    worker = runner.runpumps(SHUTDOWN_TIMEOUT=1, LEASE_DURATION=3)
    await_calls(3)
    worker.terminate()
    worker.wait()
    runner.open_gate()
    runner.runpumps()
    assert {state for state, _spent in await_ends(runner)} == {"succeeded"}
    assert sorted(call for call in await_calls(5) if call != [HANGING]) == [[1], [2], [3]]


@pytest.mark.parametrize("stop", ["timeout", "deploy"])
@pytest.mark.parametrize("pool", ["threads", "processes"])
def test_done_items_stay_done_although_a_later_request_hangs(runner, await_calls, pool, stop):
    bound = push_unchecked.options(timeout=1 if stop == "timeout" else 600, max_attempts=50)
    bound.enqueue_many([(ids, str(runner.gate)) for ids in ([1], [2, HANGING, 3])])
    worker = runner.runpumps(POOL_TYPE=pool, POOL_SIZE=2, SHUTDOWN_TIMEOUT=1, LEASE_DURATION=3)
    await_calls(3)
    if stop == "deploy":
        worker.terminate()
        worker.wait()
    runner.until(Outcome.objects.exists)
    runner.open_gate()
    if stop == "deploy":
        runner.runpumps()
    assert [state for state, _spent in await_ends(runner)] == ["succeeded"] * 2
    assert sorted(call for call in await_calls(5) if call != [HANGING]) == [[1], [2], [3]]


def test_worker_that_leaves_a_call_behind_counts_its_jobs(runner, await_calls):
    enqueue(index, [1, 2, DEAF])
    worker = runner.runpumps(SHUTDOWN_TIMEOUT=1)
    await_calls(1)
    worker.terminate()
    worker.wait()
    assert "3 jobs" in worker.log


@pytest.mark.database("postgresql", "mysql")
def test_atomic_call_commits_nothing_if_one_lease_is_lost(runner, await_calls):
    handles = enqueue(index, [1, 2, 3], str(runner.gate))
    Job.objects.update(wire_name="field.count")
    runner.runpumps(environ={"FIELD_ATOMIC_BATCH": "1"})
    await_calls(1)
    Lease.objects.filter(job_id=handles[1].id).delete()
    runner.open_gate()
    assert await_ends(runner) == [("succeeded", 0)] * 3
    assert sorted(group.name.split()[0] for group in Group.objects.all()) == ["1", "2", "3"]


@pytest.mark.smoke
@pytest.mark.database("postgresql", "mysql")
def test_competing_workers_run_each_item_once(runner, ledger):
    enqueue(index, range(1_000))
    for _ in range(2):
        runner.runpumps()
    assert set(await_ends(runner)) == {("succeeded", 0)}
    calls = read_calls(ledger.path)
    assert sorted(item for call in calls for item in call) == list(range(1_000))
    assert (Outcome.objects.count(), max(map(len, calls))) == (1_000, 4)
