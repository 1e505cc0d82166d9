"""What is true of a call's first job is not taken to be true of its others."""

import asyncio
import functools

import pytest
from msgspec.structs import replace

import backwave_django as backwave
from backwave_django import operations
from backwave_django.core.lifecycle.job import NewJob
from backwave_django.jobs.enqueue.batches import add_batch_key
from backwave_django.models import Job, Outcome
from tests.jobs.batches.test_failures import declare, enqueue, read_ends
from tests.support.builders import T0, new_job

BATCH = backwave.Batch(9)
#: For each field of the merge key, a value that keeps a job out of a plain job's call.
IN_MERGE_KEY = {
    "wire_name": "other",
    "payload": '{"args":[[1],"other"],"kwargs":{}}',
    "payload_version": 2,
    "tags": '{"backwave.carry.request_id":"7"}',
    "owner": "ada",
    "exemption": "marked",
    "limit_key": "vendor",
    "share": "tenant",
    "own_retry": backwave.Retry(9).encode(),
    "own_attempts": 9,
    "own_timeout_seconds": 9.0,
    "scheduled_for": T0,
}
#: The claim compares the first two itself. The others say nothing about how a call runs.
IGNORED = {
    *("queue", "priority", "id", "due_at", "deadline", "unique_key", "if_duplicate", "debounce"),
    *("parents", "inherited", "workflow", "schedule", "trace", "about"),
    *("is_shared", "is_copy", "is_after_commit", "batch_key", "batch_items"),
}


def test_each_field_of_a_new_job_is_in_the_merge_key_or_ignored():
    assert set(NewJob.__struct_fields__) == IN_MERGE_KEY.keys() | IGNORED
    plain = new_job(1, payload='{"args":[[1]],"kwargs":{}}')
    jobs = [plain, *(replace(plain, **{name: value}) for name, value in IN_MERGE_KEY.items())]
    assert len({add_batch_key(job, parameter="ids").batch_key for job in jobs}) == len(jobs)


def do_nothing(ids: list[int], shop: int = 0) -> None:
    pass


@pytest.mark.parametrize("key", ["index", lambda shop: f"index:{shop}"], ids=["text", "function"])
@pytest.mark.parametrize(
    "options",
    [{"debounce": 1}, *({"if_duplicate": each} for each in ("allow", "replace", "supersede"))],
)
def test_key_that_would_drop_items_is_refused(key, options):
    with pytest.raises(backwave.InvalidDeclaration, match="build the key from ids"):
        backwave.job("batch.index", batch=BATCH, unique=key, **options)(do_nothing)


def test_line_and_key_of_the_items_stay_allowed(harness):
    line = backwave.job("batch.line", batch=BATCH, unique="k", if_duplicate="wait")(do_nothing)
    key = {"unique": lambda ids: f"index:{ids}", "if_duplicate": "allow"}
    keyed = backwave.job("batch.keyed", batch=BATCH, **key)(do_nothing)
    for job_type in (line, keyed):
        enqueue(job_type, 2)
    harness.run_until_idle()
    assert read_ends() == [("succeeded", 0)] * 4


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
@pytest.mark.parametrize("kind", ["generator", "coroutine", "coroutines"])
def test_function_that_returns_its_work_undone_fails(harness, calls, kind):
    async def send(ids):
        calls.append(ids)

    @backwave.job("batch.lazy", batch=BATCH)
    async def lazy(ids: list[int]):
        if kind == "coroutines":
            return [send([item]) for item in ids]
        return send(ids) if kind == "coroutine" else (calls.append(item) for item in ids)

    enqueue(lazy, 2)
    harness.advance(days=1)
    assert ({state for state, _spent in read_ends()}, calls) == ({"dead_lettered"}, [])


def test_coroutine_of_a_synchronous_wrapper_is_awaited(harness, calls):
    async def send(ids: list[int]) -> None:
        await asyncio.sleep(0)
        calls.append(ids)

    @functools.wraps(send)
    def wrapper(*args):
        return send(*args)

    enqueue(backwave.job("batch.wrapped", batch=BATCH)(wrapper), 2)
    harness.run_until_idle()
    assert (read_ends(), calls) == ([("succeeded", 0)] * 2, [[0, 1]])


def test_annotation_of_several_results_is_refused():
    def index(ids: list[int]) -> dict[int, str] | None:
        pass

    with pytest.raises(backwave.InvalidDeclaration, match=r"ctx\.fail"):
        backwave.job("batch.index", batch=BATCH)(index)


def quote_all_items(ids, ctx):
    if len(ids) > 1:
        ctx.progress(1, 2, f"sending item-{ids[-1]}")
        ctx.stdout.write(f"sending item-{ids[-1]}\n")
        raise ValueError(f"item-{ids[-1]} is wrong")


def test_no_job_shows_the_error_or_progress_of_a_call_without_an_owner(harness):
    handles = enqueue(declare(quote_all_items), 2)
    harness.run_until_idle()
    for handle in handles:
        failure = handle.history().attempts[0].failure
        assert "item-" not in f"{failure.message} {failure.traceback} {handle.refresh().progress}"
    (log,) = Outcome.objects.exclude(log=None).values_list("log", flat=True)
    assert "progress: sending item-1" in log
    assert "ValueError: item-1 is wrong" in log


@pytest.mark.parametrize("owner", [None, "ada"])
def test_deleted_job_takes_the_log_and_the_error_of_its_call_along(harness, owner):
    _first, second = enqueue(declare(quote_all_items).options(owner=owner), 2)
    harness.run_until_idle()
    operations.delete([second.id], actor="ada")
    rows = list(Outcome.objects.values_list("message", "traceback", "log"))
    assert len(rows) == 2
    assert "item-1" not in repr(rows)


def test_deleted_job_leaves_the_own_errors_of_the_others(harness):
    def body(ids, ctx):
        for item in ids:
            ctx.fail(item, backwave.GiveUp(f"item-{item} is wrong"))

    _first, second = enqueue(declare(body), 2)
    harness.run_until_idle()
    operations.delete([second.id], actor="ada")
    assert Outcome.objects.get().message == "item-0 is wrong"


def test_tuple_of_items_is_taken_as_a_list(harness, calls):
    index = declare(lambda ids, _ctx: calls.append(ids))
    index.enqueue((1, 2))
    index.enqueue(ids=(3,))
    harness.run_until_idle()
    assert sorted(item for ids in calls for item in ids) == [1, 2, 3]
    assert Job.objects.count() == 2
