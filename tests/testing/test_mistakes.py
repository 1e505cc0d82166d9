"""Each likely mistake fails a strict harness, and its deliberate spelling does not."""

from contextlib import contextmanager, nullcontext, suppress
from dataclasses import dataclass
from unittest import mock

import pytest
from asgiref.sync import async_to_sync
from django.contrib.auth.models import Group
from django.core import mail
from django.core.management import call_command
from django.db import transaction
from django.utils import timezone

import backwave_django as backwave
from backwave_django import operations
from backwave_django.core.lifecycle.job import IfDuplicate
from backwave_django.jobs.ids import new_id
from backwave_django.models import Outcome
from backwave_django.testing import Harness

CONTEXT = backwave.context()
TOKENS = backwave.Limit("mistakes", rate="20,000/hour", strict=False)

pytestmark = pytest.mark.django_db


def declare(function, **options):
    return backwave.job(f"mistakes.{new_id().hex}", **options)(function)


@backwave.job("mistakes.bill")
def bill(number):
    if number == 2:
        raise backwave.GiveUp("declined")
    return number


def as_queryset(numbers):
    Group.objects.all().delete()
    Group.objects.bulk_create(Group(pk=n, name=place) for place, n in enumerate(numbers))
    return Group.objects.order_by("name").values_list("pk", flat=True)


def greet():
    mail.send_mail("Hi", "", None, ["ada@example.com"])


@pytest.fixture(params=[False, True], ids=["mistaken", "meant"])
def is_meant(request):
    return request.param


@contextmanager
def failing_with(message, *, unless):
    expectation = nullcontext() if unless else pytest.raises(AssertionError, match=message)
    with expectation, Harness(strict=True, run_twice=True) as harness:
        yield harness


@pytest.mark.parametrize(
    "build_calls",
    [
        lambda rows: [bill.s(row) for row in rows],
        lambda rows: (bill.s(row) for row in rows),
        lambda rows: (bill.s(row) for _index, row in enumerate(rows) if row),
        lambda rows: (bill.s(row) for row in tuple(rows)),
        lambda rows: (bill.s(row) for row in as_queryset(rows)),
        lambda rows: map(bill.s, rows),
    ],
)
@pytest.mark.parametrize("later", [[2], [9, 1, 2, 3], [2, 3, 1]])
def test_replay_gathers_fewer_more_or_reordered_rows(is_meant, build_calls, later):
    read = iter([[1, 2, 3], later, later]).__next__

    def bill_all(ctx=CONTEXT):
        ctx.gather("bills", build_calls(ctx.remember("rows", read) if is_meant else read()))

    with failing_with("other calls for the gather 'bills'", unless=is_meant):
        declare(bill_all).enqueue().wait(5)


def test_replay_gathers_as_many_but_other_rows(is_meant):
    read = iter([[1, 2], [2, 3], [2, 3]]).__next__
    part = declare(lambda row, at: (row, at))

    def bill_all(ctx=CONTEXT):
        rows = ctx.remember("rows", read) if is_meant else read()
        ctx.gather("bills", [part.s({"pk": row}, at=timezone.now()) for row in rows])

    with failing_with("other calls for the gather 'bills'", unless=is_meant):
        declare(bill_all).enqueue().wait(5)


def test_generators_with_nested_loops_or_filters_are_no_mistake():
    def bill_all(ctx=CONTEXT):
        ctx.gather("nested", (bill.s(row) for rows in [[1, 3]] for row in rows))
        ctx.gather("filtered", (bill.s(row) for row in [0, 1] if row))

    with Harness(strict=True):
        declare(bill_all).enqueue().wait(5, raises=True)


class ProgressBar:
    """Like ``tqdm``, this has a ``__len__`` that raises if it wraps a generator."""

    def __init__(self, items):
        self.items = items

    def __iter__(self):
        yield from self.items

    def __len__(self):
        return len(self.items)


@pytest.mark.parametrize(
    "build_calls",
    [
        lambda count: (bill.s(row) for row in range(count)),
        lambda count: map(bill.s, set(range(count))),
        lambda count: ProgressBar([bill.s(1)] * count),
    ],
)
def test_replay_gathers_from_a_shorter_source(is_meant, build_calls):
    def bill_all(ctx=CONTEXT):
        ctx.gather("bills", build_calls(2 if is_meant or ctx.lease_token == 1 else 1))

    with failing_with("other calls for the gather 'bills'", unless=is_meant):
        declare(bill_all).enqueue().wait(5)


def test_calls_of_unknown_length_are_no_mistake():
    def bill_all(ctx=CONTEXT):
        return [part.output for part in ctx.gather("a", ProgressBar(map(bill.s, [1, 3])))]

    with Harness(strict=True):
        assert declare(bill_all).enqueue().wait(5).output == [1, 3]


@pytest.mark.parametrize("autospec", [None, True])
def test_mock_of_the_mail_backend_is_called_as_without_a_harness(autospec):
    target = "django.core.mail.backends.locmem.EmailBackend.send_messages"
    with mock.patch(target, autospec=autospec) as send_messages:
        greet()
        with Harness():
            declare(greet).enqueue().wait(5)
    outside, inside = ([*map(type, call.args)] for call in send_messages.call_args_list)
    assert inside == outside


@pytest.mark.parametrize("atomic", [False, True])
def test_keyed_children_on_commit_are_no_mistake(atomic):
    def body(ctx=CONTEXT):
        bill.options(unique="first", if_duplicate="allow_after_failure").on_commit(1)
        transaction.on_commit(
            lambda: bill.options(unique="second", if_duplicate="allow_after_failure").enqueue(1)
        )
        if not atomic:
            ctx.snooze("rest", 1)

    with Harness(strict=True, run_twice=True) as harness:
        declare(body, atomic=atomic).enqueue()
        harness.advance(seconds=5)
    assert [job.state for job in backwave.find_jobs(type=bill)] == ["succeeded"] * 2


@pytest.mark.parametrize("on_commit", [False, True])
@pytest.mark.parametrize("good_runs", [0, 1])
def test_only_an_error_of_the_second_run_mentions_run_twice(good_runs, on_commit):
    take = ([None] * good_runs).pop
    with Harness(run_twice=True), pytest.raises(IndexError) as caught:
        declare(lambda: transaction.on_commit(take) if on_commit else take()).enqueue().wait(5)
    assert str(getattr(caught.value, "__notes__", "")).count("run_twice") == good_runs


def test_frozen_error_of_the_second_run_is_retried():
    @dataclass(frozen=True)
    class DeclinedError(Exception):
        code: int

    bank = mock.Mock(**{"charge.side_effect": ["paid", DeclinedError(51), "paid"]})
    with Harness(run_twice=True, raises=False) as harness:
        handle = declare(lambda: bank.charge(100)).enqueue()
        harness.advance(hours=1)
    assert handle.refresh().output == "paid"


def test_superseding_another_type(is_meant):
    with failing_with("has superseded a job of mistakes.bill", unless=is_meant):
        for _ in range(2):
            older = bill.options(unique="order:1", if_duplicate="supersede").enqueue(1)
        if is_meant:
            older.cancel(actor="shop")
        declare(lambda: None, unique="order:1", if_duplicate="supersede").enqueue()


@pytest.mark.parametrize(
    ("effect", "message"),
    [
        (lambda ctx: ctx.spend(TOKENS, 6000), "spent tokens again"),
        (lambda _ctx: bill.enqueue(1).id, "enqueued mistakes.bill"),
        (lambda _ctx: bill.on_commit(1).id, "enqueued mistakes.bill"),
        (lambda _ctx: backwave.chain(bill.s(1), bill.s(3)).enqueue().id, "enqueued mistakes.bill"),
        (lambda _ctx: transaction.on_commit(bill.s(1).enqueue), "enqueued mistakes.bill"),
        (lambda _ctx: greet(), "sent mail again"),
        (lambda _ctx: transaction.on_commit(greet), "sent mail again"),
    ],
)
def test_effect_before_a_wait(is_meant, effect, message):
    def body(ctx=CONTEXT):
        _ = ctx.remember("effect", effect, ctx) if is_meant else effect(ctx)
        with suppress(Exception):
            ctx.snooze("rest", 1)
        effect(ctx)

    with failing_with(message, unless=is_meant):
        declare(body, limit=TOKENS).enqueue().wait(5, raises=True)


def test_async_enqueue_before_a_wait_needs_a_unique_key(is_meant):
    async def body(ctx=CONTEXT):
        await bill.options(
            **({"unique": "child", "if_duplicate": "reject"} if is_meant else {})
        ).aenqueue(1)
        await ctx.asnooze("rest", 1)

    with failing_with("without a unique key", unless=is_meant):
        declare(body).enqueue().wait(5, raises=True)


@pytest.mark.parametrize("policy", list(IfDuplicate))
def test_key_excuses_an_enqueue_before_a_wait_only_if_the_child_runs_once(policy):
    children = set()
    runs_once = policy in {"allow_after_failure", "reject"}

    def body(ctx=CONTEXT):
        children.add(bill.options(unique="child", if_duplicate=policy).enqueue(1).id)
        ctx.snooze("rest", 1)

    with failing_with("enqueued mistakes.bill", unless=runs_once):
        declare(body).enqueue().wait(5)
    assert (len(children) == 1) is runs_once


def test_deletion_that_keeps_a_waiting_job(is_meant):
    with failing_with("kept 1 of its jobs", unless=is_meant):
        options = {"unfinished": False} if is_meant else {}
        assert operations.delete(bill.enqueue(1), actor="a", **options)[0].result == "refused"


def test_deletion_that_cancels_a_shared_step(is_meant):
    with failing_with('after_mode="on_any"', unless=is_meant):
        with backwave.workflow("claims") as flow:
            parts = [flow.add(bill.s(1)), flow.add(bill.s(3))]
            mode = "on_any" if is_meant else "on_success"
            submit = flow.add(bill.s(4), after=parts, after_mode=mode)
        (answer,) = operations.delete(parts[0], unfinished=True, actor="a")
    dependents = [(each.job_id, each.state) for each in answer.dependents]
    assert dependents == ([] if is_meant else [(submit.id, submit.refresh().state)])
    assert ("cancelled too" in answer.detail) is not is_meant


@pytest.mark.parametrize("place", ["decorator", "options", "group"])
def test_wait_beyond_the_timeout(is_meant, place, settings):
    timeouts = {place: 601 if is_meant else 599}
    settings.BACKWAVE = {"GROUPS": {"default": {"TIMEOUT": timeouts.get("group", 1)}}}

    def nap(ctx=CONTEXT):
        ctx.wait(300)
        async_to_sync(ctx.asleep)(300)

    with failing_with("longer than its timeout", unless=is_meant):
        job_type = declare(nap, timeout=timeouts.get("decorator"))
        job_type.options(timeout=timeouts.get("options")).enqueue().wait(5)


def test_harness_outside_a_test(is_meant, monkeypatch):
    monkeypatch.delattr(mail, "outbox")
    if not is_meant:
        bill.options(delay="1 day").enqueue(1)
    expectation = nullcontext() if is_meant else pytest.raises(AssertionError, match="outside a")
    with expectation, Harness(strict=True) as harness:
        harness.advance(days=2)
    assert not Outcome.objects.exists()


@pytest.mark.django_db(transaction=True)
def test_worker_logs_a_mistake_once_and_each_job_keeps_it(caplog, settings):
    # With a second slot, the gathered job could end so soon that there is no wait, and no replay.
    settings.BACKWAVE = {"GROUPS": {"default": {"POOL_SIZE": 1}}}

    def bill_and_gather(ctx=CONTEXT):
        bill.enqueue(3)
        ctx.gather("all", [bill.s(1)])

    handles = declare(bill_and_gather).enqueue_many([(), ()])
    call_command("runpumps", "--drain")
    assert caplog.text.count("unique key again") == 1
    for handle in handles:
        log = Outcome.objects.get(job_id=handle.id, kind="succeeded").log
        assert log.count("unique key again") == 1
