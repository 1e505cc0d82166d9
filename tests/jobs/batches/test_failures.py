"""How the jobs of a call end when an item, or the whole call, fails."""

from datetime import timedelta

import pytest
from django.contrib.auth.models import Group

import backwave_django as backwave
from backwave_django.models import Job, Outcome
from backwave_django.models.queue import Hold
from backwave_django.testing import Harness

RETRY = backwave.Retry(5, initial=60, jitter=0)


def declare(body, *, size=200, retry=RETRY, **options):
    @backwave.job("batch.index", batch=backwave.Batch(size), retry=retry, **options)
    def index(ids: list[int], ctx=backwave.context()) -> None:
        return body(ids, ctx)

    return index


def enqueue(job_type, count):
    return job_type.enqueue_many([([number],) for number in range(count)])


def read_ends():
    return list(Job.objects.order_by("id").values_list("state", "spent"))


def fail_on(bad, calls, error=ValueError):
    def body(ids, _ctx):
        calls.append(ids)
        if bad & set(ids):
            raise error("bad item")

    return body


def test_failed_item_ends_as_if_it_had_raised_alone(harness, calls):
    def body(ids, ctx):
        calls.append(ids)
        if ctx.attempt == 1 and len(calls) == 1:
            ctx.fail(0, backwave.GiveUp("no such product"))
            ctx.fail(1, ValueError("try again"))
            ctx.fail(2, backwave.RetryAfter(5))
            ctx.fail(3, backwave.Snooze(7))

    index = declare(body)
    handles = [*enqueue(index, 5), index.enqueue([9, 0])]
    harness.run_until_idle()
    assert read_ends() == [
        ("dead_lettered", 1),
        ("scheduled", 1),
        ("scheduled", 1),
        ("scheduled", 0),
        ("succeeded", 0),
        ("dead_lettered", 1),
    ]
    assert "no such product" in handles[5].history().attempts[0].failure.message
    harness.advance(seconds=60)
    assert calls[1:] == [[2], [3], [1]]


def test_items_that_have_failed_together_retry_together(harness, calls):
    def body(ids, ctx):
        calls.append(ids)
        for item in ids[1:] if ctx.attempt == 1 else ():
            ctx.fail(item, ValueError())

    enqueue(declare(body, retry=backwave.Retry(3)), 4)
    harness.advance(minutes=5)
    assert calls == [[0, 1, 2, 3], [1, 2, 3]]


@pytest.mark.parametrize("error", [ValueError, backwave.GiveUp, backwave.Cancelled])
def test_one_bad_item_is_isolated_and_no_good_job_waits(harness, calls, error):
    enqueue(declare(fail_on({77}, calls, error)), 200)
    harness.run_until_idle()
    ends = read_ends()
    assert ends.pop(77)[0] == {ValueError: "scheduled", backwave.GiveUp: "dead_lettered"}.get(
        error, "cancelled"
    )
    assert set(ends) == {("succeeded", 0)}
    assert len(calls) <= 45


@pytest.mark.slow
def test_twenty_bad_items_among_two_thousand(harness, calls):
    bad = set(range(50, 2_000, 100))
    enqueue(declare(fail_on(bad, calls, backwave.GiveUp)), 2_000)
    harness.advance(hours=1)
    ends = read_ends()
    assert {number for number, end in enumerate(ends) if end[0] != "succeeded"} == bad
    assert len(calls) <= 550


@pytest.mark.slow
def test_outage_does_not_break_up_the_calls(harness):
    back_at = harness.now + timedelta(seconds=90)  # after the second attempt
    times = []

    def body(_ids, _ctx):
        times.append(harness.now)
        if harness.now < back_at:
            raise ConnectionError

    enqueue(declare(body), 2_000)
    harness.advance(hours=1)
    assert {state for state, _spent in read_ends()} == {"succeeded"}
    assert len(times) <= 250
    assert sum(at >= back_at for at in times) <= 60


@pytest.mark.parametrize(
    "retry", [backwave.Retry(2, initial=60), backwave.Retry(max_age=100, initial=60)]
)
@pytest.mark.parametrize("error", [ValueError(), backwave.RetryAfter(60)], ids=repr)
def test_job_ends_only_after_a_call_of_its_own(harness, calls, retry, error):
    def body(ids, _ctx):
        calls.append(ids)
        raise error

    enqueue(declare(body, retry=retry), 20)
    harness.advance(hours=1)
    assert {state for state, _spent in read_ends()} == {"dead_lettered"}
    last_calls = {item: ids for ids in calls for item in ids}
    assert last_calls == {item: [item] for item in range(20)}


def test_requeued_dead_letters_share_a_call_again(harness, calls):
    bad = set(range(6))
    handles = enqueue(declare(fail_on(bad, calls, backwave.GiveUp)), 6)
    harness.advance(hours=1)
    bad.clear()
    calls.clear()
    for handle in handles:
        handle.requeue(actor="ada")
    harness.run_until_idle()
    assert calls == [[0, 1, 2, 3, 4, 5]]


@pytest.mark.parametrize(
    ("signal", "spent"), [(backwave.Snooze(30), 0), (backwave.RetryAfter(30, hold="search"), 1)]
)
def test_raised_delay_brings_all_jobs_back_together(harness, calls, signal, spent):
    def body(ids, _ctx):
        calls.append(ids)
        if len(calls) == 1:
            raise signal

    enqueue(declare(body, limit=backwave.Limit("search", 1)), 8)
    harness.advance(seconds=29)
    assert set(read_ends()) == {("scheduled", spent)}
    assert Hold.objects.count() == spent
    harness.advance(seconds=60)
    assert calls == [list(range(8))] * 2


def test_job_that_cannot_be_decoded_spoils_no_call(harness, calls):
    handles = enqueue(declare(fail_on(set(), calls)), 3)
    Job.objects.filter(pk=handles[1].id).update(payload="{")
    harness.run_until_idle()
    assert calls == [[0, 2]]
    assert [state for state, _spent in read_ends()] == ["succeeded", "quarantined", "succeeded"]


def test_error_and_log_are_masked_by_all_jobs_and_stored_once(harness, caplog):
    @backwave.job("batch.login", batch=backwave.Batch(9), retry=RETRY)
    def login(accounts: list[dict], ctx=backwave.context()) -> None:
        words = " ".join(each["password"] for each in accounts)
        ctx.stdout.write(f"trying {words}\n")
        raise backwave.RetryAfter(60) from ValueError(f"refused {words}")

    login.enqueue_many([([{"password": f"hunter-{number}-secret"}],) for number in range(3)])
    harness.run_until_idle()
    rows = list(Outcome.objects.values_list("message", "traceback", "log"))
    assert len(rows) == 3
    assert "hunter" not in repr(rows)
    assert [sum(bool(row[column]) for row in rows) for column in (1, 2)] == [0, 1]
    assert "no further attempt" not in caplog.text


def test_returned_value_is_not_stored(harness, caplog):
    handles = enqueue(declare(lambda ids, _ctx: ids), 2)
    harness.run_until_idle()
    assert [(each.refresh().state, each.refresh().output) for each in handles] == [
        ("succeeded", None)
    ] * 2
    assert "store no output" in caplog.text


def test_atomic_call_commits_each_item_exactly_once(transactional_db):
    def body(ids, _ctx):
        Group.objects.bulk_create(Group(name=str(item)) for item in ids)
        if 5 in ids:
            raise backwave.GiveUp("bad item")

    with Harness(raises=False) as harness:
        enqueue(declare(body, atomic=True), 12)
        harness.run_until_idle()
    assert sorted(map(int, Group.objects.values_list("name", flat=True))) == [
        item for item in range(12) if item != 5
    ]
    assert [state for state, _spent in read_ends()].count("succeeded") == 11


def test_crash_brings_the_jobs_back_in_full_calls(harness, calls):
    enqueue(declare(fail_on(set(), calls), size=4), 8)
    harness.crash_pump()
    harness.advance(minutes=5)
    assert calls == [[0, 1, 2, 3], [4, 5, 6, 7]]


def test_direct_call_raises_the_error_of_an_item():
    index = declare(lambda ids, ctx: ctx.fail(ids[0], ValueError("bad item")))
    with pytest.raises(ValueError, match="bad item"):
        index([1])


def test_items_are_compared_as_they_were_enqueued(harness):
    @backwave.job("batch.push", batch=backwave.Batch(10))
    def push(messages: list[dict], ctx=backwave.context()) -> None:
        for message in messages[:3]:
            if message.pop("to") == "cy":
                ctx.fail(message, backwave.GiveUp("unknown device"))

    push.enqueue_many([([{"to": name, "text": "hi"}],) for name in ("ada", "bo", "cy", "cy")])
    harness.run_until_idle()
    assert [state for state, _ in read_ends()] == ["succeeded"] * 2 + ["dead_lettered"] * 2


def test_items_rejected_in_narrowed_calls_are_requeued_into_a_full_one(harness, calls):
    def body(ids, ctx):
        calls.append(ids)
        if len(calls) == 1:
            raise ValueError
        for item in ids if is_rejecting else ():
            ctx.fail(item, backwave.GiveUp("rejected"))

    is_rejecting = True
    handles = enqueue(declare(body), 9)
    harness.run_until_idle()
    is_rejecting = False
    backwave.operations.requeue([handle.id for handle in handles], actor="ada")
    assert harness.run_until_idle() == 1
    assert sorted(calls[-1]) == list(range(9))
