"""Which jobs share a call, and when."""

from contextvars import ContextVar
from dataclasses import dataclass
from datetime import timedelta
from decimal import Decimal

import pytest

import backwave_django as backwave
from backwave_django import operations
from backwave_django.models import Job

request_id = ContextVar("request_id", default=None)
get_request_id, set_request_id = request_id.get, request_id.set
BATCH = backwave.Batch(5)


def declare(calls, batch=BATCH, **options):
    @backwave.job("batch.index", batch=batch, **options)
    def index(ids: list[int], shop: int = 0) -> None:
        calls.append(ids)

    return index


def test_calls_are_full_and_in_order_and_keep_repeated_items(harness, calls):
    index = declare(calls)
    handles = [index.enqueue(ids) for ids in ([1], [2, 3], [1], [4], [5, 6, 7, 8], [9], [10])]
    assert harness.run_until_idle() == 3
    assert calls == [[1, 2, 3, 1, 4], [5, 6, 7, 8, 9], [10]]
    histories = [handle.history() for handle in handles]
    assert {(each.record.state, len(each.attempts)) for each in histories} == {("succeeded", 1)}


@pytest.mark.parametrize(
    "options",
    [
        {"queue": "other"},
        {"priority": 1},
        {"owner": "globex"},
        {"even_if_closed": True},
        {"max_attempts": 7},
        {"retry": backwave.Retry(4)},
        {"timeout": 7},
    ],
    ids=lambda options: next(iter(options)),
)
def test_jobs_with_other_options_get_their_own_call(harness, calls, options):
    index = declare(calls).options(owner="acme")
    for number in range(4):
        index.options(**options if number % 2 else {}).enqueue([number])
    harness.run_until_idle()
    assert sorted(calls) == [[0, 2], [1, 3]]


def test_jobs_with_other_arguments_get_their_own_call(harness, calls):
    index = declare(calls)
    index.enqueue([1], 7)
    index.enqueue([2], shop=8)
    index.enqueue(shop=7, ids=[3])
    harness.run_until_idle()
    assert calls == [[1, 3], [2]]


def test_tags_subjects_and_unique_keys_may_differ(harness):
    seen = []

    @backwave.job("batch.tagged", batch=BATCH)
    def tagged(ids: list[int], ctx=backwave.context()) -> None:
        seen.append((ids, dict(ctx.tags), ctx.job_ids))

    handles = [
        tagged.options(
            tags={"n": n, "all": 1}, about=f"item:{n}", unique=f"k{n}", if_duplicate="allow"
        ).enqueue([n])
        for n in (1, 2, 1)
    ]
    harness.run_until_idle()
    assert seen == [([1, 2], {"all": 1}, (handles[0].id, handles[1].id))]


@pytest.mark.parametrize(
    ("ignored", "expected"),
    [([], [([1], "a"), ([2], "b")]), (["request"], [([1, 2], None)])],
)
def test_carried_values_keep_jobs_apart_unless_ignored(settings, harness, ignored, expected):
    settings.BACKWAVE = {
        "CARRY": {"request": (f"{__name__}.get_request_id", f"{__name__}.set_request_id")}
    }
    seen = []

    @backwave.job("batch.carried", batch=backwave.Batch(5, ignore_carried=ignored))
    def carried(ids: list[int]) -> None:
        seen.append((ids, request_id.get()))

    for number, name in enumerate("ab", 1):
        with request_id.set(name):
            carried.enqueue([number])
    harness.run_until_idle()
    assert seen == expected


@pytest.mark.parametrize("column", [{"owner": "globex"}, {"own_timeout_seconds": 5}])
def test_worker_does_not_trust_the_stored_key(harness, calls, column):
    index = declare(calls)
    handles = [index.enqueue([number]) for number in range(3)]
    other = index.enqueue([3], shop=9)
    Job.objects.filter(pk=handles[1].id).update(**column)
    Job.objects.filter(pk=other.id).update(batch_key=Job.objects.get(pk=handles[0].id).batch_key)
    harness.run_until_idle()
    assert sorted(calls) == [[0, 2], [1], [3]]
    assert set(Job.objects.values_list("state", "spent")) == {("succeeded", 0)}


def test_call_takes_jobs_that_only_wait_for_it_but_no_delayed_ones(harness, calls):
    index = declare(calls, backwave.Batch(5, wait=10))
    first = index.enqueue([1])
    assert "waits for others to join its batch" in first.explain()[0].text
    harness.advance(seconds=9)
    index.enqueue([2])
    index.enqueue_many([([3],)])
    index.options(unique="four", if_duplicate="allow").enqueue([4])
    delayed = index.options(delay=2).enqueue([5])
    assert "batch" not in delayed.explain()[0].text
    assert calls == []
    harness.advance(seconds=1)
    assert calls == [[1, 2, 3, 4]]
    harness.advance(seconds=10)
    assert len(calls) == 1
    harness.advance(seconds=1)
    assert calls[1:] == [[5]]


def test_database_adds_the_wait_in_each_kind_of_enqueue(transactional_db, calls):
    index = declare(calls, backwave.Batch(5, wait=10))
    index.enqueue([1])
    index.enqueue_many([([2],), ([3],)])
    index.options(unique="four", if_duplicate="allow").enqueue([4])
    waits = [job.due_at - job.created_at for job in Job.objects.all()]
    assert waits == [timedelta(seconds=10)] * 4


@pytest.mark.parametrize("is_bulk", [False, True])
def test_wait_follows_the_quiet_period_of_a_debounce(harness, calls, is_bulk):
    batch = backwave.Batch(5, wait=10)
    index = declare(calls, batch, unique=lambda ids: f"product:{ids[0]}", debounce=5)
    for seconds, product in [(0, 1), (1, 2), (1, 3), (1, 1), (9, 4)]:
        harness.advance(seconds=seconds)
        if is_bulk:
            index.enqueue_many([([product],)] * 2)
        else:
            index.enqueue([product])
    assert calls == []
    harness.advance(seconds=4)
    assert list(map(sorted, calls)) == [[1, 2, 3]]
    harness.advance(seconds=11)
    assert calls[1:] == [[4]]


def test_wait_never_costs_a_job_its_deadline(harness, calls):
    handle = declare(calls, backwave.Batch(5, wait=60)).options(deadline=30).enqueue([1])
    harness.advance(seconds=100)
    assert (handle.refresh().state, calls) == ("succeeded", [[1]])


def test_running_until_idle_ends_the_waits(harness, calls):
    index = declare(calls, backwave.Batch(2, wait=600))
    index.enqueue_many([([number],) for number in range(3)])
    index.options(delay=1).enqueue([9])
    harness.run_until_idle()
    assert calls == [[0, 1], [2]]


def test_call_counts_once_against_a_rate(harness, calls):
    index = declare(calls, limit=backwave.Limit("search", rate="1/minute", strict=False))
    index.enqueue_many([([number],) for number in range(12)])
    harness.advance(seconds=59)
    assert list(map(len, calls)) == [5]
    harness.advance(seconds=62)
    assert list(map(len, calls)) == [5, 5, 2]


def test_jobs_that_follow_give_back_what_the_claim_has_charged(harness, calls):
    index = declare(calls, limit=backwave.Limit("search", rate="3/hour", strict=False))
    index.enqueue_many([([number],) for number in range(20)])
    harness.advance(seconds=60)
    assert list(map(len, calls)) == [5, 5, 5]


def test_call_is_capped_by_its_bytes(harness):
    sizes = []

    @backwave.job("batch.large", batch=backwave.Batch(100))
    def large(texts: list[str]) -> None:
        sizes.append(len(texts))

    large.enqueue_many([(["x" * 200_000],)] * 30)
    harness.run_until_idle()
    assert sizes == [20, 10]


def test_smaller_size_after_a_deploy_splits_calls_but_no_list(settings, harness, calls):
    index = declare(calls)
    index.enqueue_many([([1],), ([2],), ([3],), ([4, 5, 6],)])
    settings.BACKWAVE = {"JOB_OPTIONS": {"batch.index": {"batch": backwave.Batch(2)}}}
    harness.run_until_idle()
    assert sorted(calls) == [[1, 2], [3], [4, 5, 6]]


def test_jobs_run_alone_once_their_type_has_no_batch(settings, harness, calls):
    declare(calls).enqueue_many([([1],), ([2],)])
    settings.BACKWAVE = {"JOB_OPTIONS": {"batch.index": {"batch": None}}}
    harness.run_until_idle()
    assert calls == [[1], [2]]


def test_waiting_jobs_get_a_limit_that_a_deploy_has_added(settings, harness, calls):
    declare(calls, backwave.Batch(50)).enqueue_many([([number],) for number in range(100)])
    limit = backwave.Limit("search", rate="1/hour", strict=False)
    settings.BACKWAVE = {"JOB_OPTIONS": {"batch.index": {"limit": limit}}}
    harness.advance(minutes=30)
    assert list(map(len, calls)) == [50]
    assert max(Job.objects.values_list("run", flat=True)) <= 2


def test_closed_owner_has_no_call(harness, calls):
    index = declare(calls)
    handles = [index.options(owner="acme").enqueue([number]) for number in range(3)]
    operations.close_owner("acme", actor="ada")
    harness.advance(seconds=60)
    assert (calls, {each.refresh().state for each in handles}) == ([], {"cancelled"})


@dataclass
class Line:
    sku: str
    price: Decimal


def test_typed_items_of_an_async_function(harness, calls):
    @backwave.job("batch.typed", batch=BATCH)
    async def typed(lines: list[Line], ctx=backwave.context()) -> None:
        calls.append(lines)
        ctx.fail(Line("b", Decimal(2)), backwave.GiveUp("unknown"))

    lines = [Line("a", Decimal(1)), Line("b", Decimal(2))]
    handles = [typed.enqueue([line]) for line in lines]
    harness.run_until_idle()
    assert calls == [lines]
    assert [each.refresh().state for each in handles] == ["succeeded", "dead_lettered"]


def test_dependents_of_every_job_run(harness, calls):
    index = declare(calls)

    @backwave.job("batch.after")
    def after(name: str) -> None:
        calls.append(name)

    for number, name in enumerate("ab"):
        after.options(after=index.enqueue([number])).enqueue(name)
    harness.run_until_idle()
    assert calls == [[0, 1], "a", "b"]


def test_steps_wait_for_their_batch_after_their_parents(harness, calls):
    index = declare(calls, backwave.Batch(5, wait=10))

    @backwave.job("batch.download")
    def download() -> None: ...

    for number in range(3):
        backwave.chain(download.options(delay=60 + number).s(), index.s([number])).enqueue()
    harness.advance(seconds=69)
    assert calls == []
    harness.advance(seconds=2)
    assert calls == [[0, 1, 2]]


def test_line_waits_for_its_batch_only_once(harness, calls):
    index = declare(calls, backwave.Batch(5, wait=10))
    for number in range(3):
        index.options(unique="account", if_duplicate="wait").enqueue([number])
    harness.advance(seconds=11)
    assert calls == [[0], [1], [2]]


def test_dependent_does_not_wait_past_its_deadline(harness, calls):
    index = declare(calls, backwave.Batch(5, wait=10))
    parent = index.options(delay=50).enqueue([0])
    index.options(after=parent, deadline=65).enqueue([1])
    harness.advance(seconds=80)
    assert calls == [[0], [1]]
