"""Each row of a loop is given once, across attempts, or the loop is refused before the first."""

from contextlib import suppress
from datetime import date, timedelta
from decimal import Decimal
from types import SimpleNamespace

import pytest
from django.contrib.auth.models import Group, Permission
from django.db.models import Count, F, Value, Window
from django.db.models.functions import RowNumber

import backwave_django as backwave
from backwave_django.core.driver.commands import CancelReason
from backwave_django.models import Checkpoint
from backwave_django.monitor.jobs.checkpoints import read_saved_steps
from backwave_django.testing import Harness
from testproject.bench.models import Row
from tests.support.jobs.chunks import (
    CONTEXT,
    TEN,
    harness,  # noqa: F401 - a fixture
    run,
)
from tests.support.pumps.attempts import temporary_job_type

THRICE = backwave.Retry(max_attempts=3, initial=timedelta(minutes=1), multiplier=1.0, jitter=0.0)


def day(number):
    return date(2027, 1, number)


@pytest.mark.parametrize("stop_after", [1, 3, 4, 6, 8])
def test_each_loop_gets_all_its_rows_wherever_the_job_stops(harness, stop_after):  # noqa: F811 - a fixture
    def loops(ctx):
        return (ctx.chunks(rows, size=4) for rows in (TEN, TEN, Row.objects.all()))

    seen, last = run(harness, loops, stop_after=stop_after)
    assert (seen, last.kind, last.run) == (TEN * 3, "succeeded", 2)
    assert read_saved_steps(last.job, clock=last.finished_at).steps == []


@pytest.mark.parametrize("stop_after", [1, 2, 3])
@pytest.mark.parametrize("source", [lambda: TEN, lambda: iter(TEN), Row.objects.all])
def test_deploy_neither_skips_nor_repeats_the_statements_around_a_chunk(
    harness,  # noqa: F811 - a fixture
    source,
    stop_after,
):
    seen = []

    def body(ctx=backwave.context()):
        for chunk in ctx.chunks(source(), size=4):
            seen.append("before")
            with chunk as rows:
                seen.append(len(rows))
            seen.append("after")

    with temporary_job_type(body) as job:
        handle = job.enqueue()
        harness.stop_next(job, after=stop_after)
        harness.run_until_idle()
    assert seen == ["before", 4, "after", "before", 4, "after", "before", 2, "after"]
    assert handle.refresh().record.run == 2


def test_cancelled_job_finishes_the_body_of_its_loop_and_closes_its_source(harness):  # noqa: F811 - a fixture
    seen = []

    def source():
        try:
            yield from TEN
        finally:
            seen.append("closed")

    def body(ctx=backwave.context()):
        try:
            for chunk in ctx.chunks(source(), size=4):
                with chunk:
                    ctx._signals.cancel(CancelReason.OPERATOR)
                seen.append("after")
        except backwave.Cancelled:
            seen.append("cancelled")
            raise

    with temporary_job_type(body) as job:
        job.enqueue()
        harness.run_until_idle()
    assert seen == ["after", "closed", "cancelled"]


@pytest.mark.parametrize(
    "rows",
    [
        lambda: Row.objects.order_by("n").reverse(),
        lambda: Row.objects.order_by("?").distinct(),
        lambda: Row.objects.raw("SELECT * FROM bench_row ORDER BY n"),
        lambda: set(Row.objects.all()),
        lambda: frozenset(TEN),
    ],
)
def test_each_row_is_given_once(harness, rows):  # noqa: F811 - a fixture
    seen, last = run(harness, lambda ctx: [ctx.chunks(rows(), size=4)], stop_after=1)
    assert (seen, last.kind) == (TEN, "succeeded")


def test_set_is_read_in_an_order_that_each_process_finds(harness):  # noqa: F811 - a fixture
    names = [f"name {n}" for n in TEN]
    assert run(harness, lambda ctx: [ctx.chunks(set(names), size=4)], stop_after=1)[0] == names


def test_rows_of_a_join_are_not_lost_between_chunks(harness):  # noqa: F811 - a fixture
    permissions = Permission.objects.order_by("pk")[:3]
    for name in "ab":
        Group.objects.create(name=name).permissions.set(permissions)
    rows = Group.objects.annotate(n=F("permissions"))
    seen, _ = run(harness, lambda ctx: [ctx.chunks(rows.all(), size=2)], stop_after=1)
    assert sorted(seen) == sorted([each.pk for each in permissions] * 2)


@pytest.mark.parametrize(
    ("rows", "words"),
    [
        (lambda: Row.objects.filter(n=1).union(Row.objects.filter(n__gt=2)), "a union()"),
        (lambda: Row.objects.distinct("n"), "distinct() on fields"),
        (Row.objects.select_for_update, "select_for_update()"),
        (lambda: Row.objects.annotate(place=Window(RowNumber())), "a window function"),
        (lambda: Row.objects.values("n"), "needs model instances"),
        (lambda: {1, "a"}, "cannot sort this set"),
    ],
)
def test_rows_that_cannot_be_continued_are_refused_before_the_first(harness, rows, words):  # noqa: F811 - a fixture
    seen, last = run(harness, lambda ctx: [ctx.chunks(rows(), size=2)], stop_after=1)
    assert (seen, words in last.message) == ([], True)


@pytest.mark.parametrize(
    "rows",
    [
        lambda run: TEN if run == 1 else TEN[::-1],
        lambda run: list(Row.objects.filter(n__gte=4 * (run - 1)).order_by("n")),
        lambda run: Row.objects.exclude(n=100 + run),
        lambda run: Row.objects.exclude(**{"n" if run == 1 else "pk": -1}),
        lambda run: Row.objects.exclude(n=-1) if run == 1 else Row.objects.filter(n=-1),
        lambda run: Row.objects.filter(n__isnull=run != 1),
        lambda run: Row.objects.alias(flag=Value(run == 1)).filter(flag=run == 1),
        lambda run: Row.objects.alias(day=Value(day(run))).filter(day=day(run)),
    ],
)
def test_position_of_other_rows_is_refused(harness, rows):  # noqa: F811 - a fixture
    seen, last = run(harness, lambda ctx: [ctx.chunks(rows(ctx.lease_token), size=4)], stop_after=1)
    assert (seen, "got different rows" in last.message) == (TEN[:4], True)


@pytest.mark.parametrize("kind", [float, Decimal, day, timedelta])
def test_position_of_other_numbers_or_dates_is_refused(harness, kind):  # noqa: F811 - a fixture
    seen, last = run(
        harness, lambda ctx: [ctx.chunks([kind(ctx.lease_token)] * 3, size=2)], stop_after=1
    )
    assert (seen, "got different rows" in last.message) == ([kind(1)] * 2, True)


def test_filter_for_a_range_may_differ_between_attempts(harness):  # noqa: F811 - a fixture
    def loops(ctx):
        return [ctx.chunks(Row.objects.filter(n__lt=100 + ctx.lease_token), size=4)]

    assert run(harness, loops, stop_after=1)[0] == TEN


def test_named_loops_may_come_in_another_order(harness):  # noqa: F811 - a fixture
    def loops(ctx):
        names = "ab" if ctx.lease_token == 1 else "ba"
        return (ctx.chunks([f"{name}{n}" for n in range(2)], 1, name=name) for name in names)

    assert run(harness, loops, stop_after=1)[0] == ["a0", "b0", "b1", "a1"]


@pytest.mark.parametrize(
    ("rows", "position", "expected"),
    [(TEN, '{"rows":6}', TEN[6:]), (set(TEN), '{"rows":6}', [])],
)
def test_position_without_a_digest_continues_unless_its_order_is_unknown(
    harness,  # noqa: F811 - a fixture
    rows,
    position,
    expected,
):
    def loops(ctx):
        saved = {"value": position, "version": 1, "run": 1, "saves": 1, "saved_at": harness.now}
        Checkpoint.objects.create(job_id=ctx.job_id, name="", **saved)
        return [ctx.chunks(rows)]

    assert run(harness, loops, stop_after=9)[0] == expected


def _nested(ctx):
    for chunk in ctx.chunks(TEN):
        with chunk:
            pass
        next(ctx.chunks(TEN))


def _without_with(ctx):
    for _chunk in ctx.chunks(TEN):
        pass


@pytest.mark.parametrize(
    ("use", "words"),
    [
        (_nested, "cannot be nested"),
        (_without_with, "saved nothing"),
        (lambda ctx: [ctx.chunks(TEN, name="a") for _ in "12"], "was already used"),
        (lambda ctx: ctx.chunks(TEN, name=""), "must be a string"),
    ],
)
def test_wrong_loop_is_refused(harness, use, words):  # noqa: F811 - a fixture
    assert words in run(harness, use, stop_after=9)[1].message


@pytest.mark.django_db(transaction=True)
def test_chunk_whose_commit_always_fails_runs_out_of_attempts():
    def body(ctx=CONTEXT):
        for chunk in ctx.chunks(TEN):
            with chunk:
                Permission.objects.create(content_type_id=10**6, codename="none")

    with temporary_job_type(body, retry=THRICE) as job, Harness(raises=False) as harness:  # noqa: F811 - a fixture
        handle = job.enqueue()
        assert harness.advance(hours=1) == 3
    assert handle.refresh().state == "dead_lettered"


def test_call_that_raised_may_be_made_again(harness):  # noqa: F811 - a fixture
    answers = [ConnectionError(), "paid"]

    def pay():
        if isinstance(answer := answers.pop(0), Exception):
            raise answer
        return answer

    def body(ctx=CONTEXT):
        while True:
            with suppress(ConnectionError):
                return ctx.remember("charge", pay)

    with temporary_job_type(body) as job:
        handle = job.enqueue()
        harness.run_until_idle()
    assert handle.refresh().output == "paid"


@pytest.mark.parametrize(
    ("rows", "warns"),
    [
        (lambda: Row.objects.order_by("n"), True),
        (lambda: Row.objects.order_by("-pk"), True),
        (lambda: Row.objects.order_by("pk").reverse(), True),
        (lambda: Row.objects.order_by(F("n").desc()), True),
        (lambda: Row.objects.order_by("id", "n"), False),
        (Row.objects.all, False),
    ],
)
def test_order_that_is_dropped_is_logged(harness, caplog, rows, warns):  # noqa: F811 - a fixture
    assert run(harness, lambda ctx: [ctx.chunks(rows(), size=4)], stop_after=1)[0] == TEN
    assert ("ignores order_by()" in caplog.text) is warns


def test_tracked_queryset_continues_although_finished_rows_leave_it(harness):  # noqa: F811 - a fixture
    def loops(ctx):
        left = Row.objects.filter(n__gte=4 if ctx.position else 0)
        return [ctx.chunks(ctx.track(left), size=4)]

    seen, last = run(harness, loops, stop_after=1)
    assert (seen, last.kind, last.run) == (TEN, "succeeded", 2)


@pytest.mark.parametrize(
    "rows",
    [
        lambda: Row.objects.order_by("-n"),
        lambda: Row.objects.order_by("-n").values_list("n", flat=True),
    ],
)
def test_tracked_queryset_keeps_an_order_of_its_own_with_a_warning(harness, caplog, rows):  # noqa: F811 - a fixture
    seen, last = run(harness, lambda ctx: [ctx.chunks(ctx.track(rows()), size=4)], stop_after=1)
    assert (seen, last.kind) == (TEN[::-1], "succeeded")
    assert "cannot read the queryset in track()" in caplog.text


TRACKED = {
    "values": lambda rows: rows.values("pk", "n"),
    "without the key": lambda rows: rows.values("n"),
    "tuples": lambda rows: rows.values_list("n", "pk", named=True),
    "flat": lambda rows: rows.values_list("n", flat=True),
    "ordered": lambda rows: rows.order_by("-n"),
    "ordered values": lambda rows: rows.order_by("-n").values("n"),
    "distinct": lambda rows: rows.values("n").distinct().order_by("n"),
    "grouped": lambda rows: rows.values("n").annotate(count=Count("pk")).order_by("n"),
    "sliced": lambda rows: rows.order_by("n")[:10],
}


@pytest.mark.parametrize("stops", [[1], [1, 1], [3]], ids=["once", "twice", "at the end"])
@pytest.mark.parametrize("leaving", [TEN, TEN[::2]], ids=["all", "some"])
@pytest.mark.parametrize("shape", TRACKED)
def test_any_tracked_queryset_gives_each_row_once_although_rows_leave(
    harness,  # noqa: F811 - a fixture
    shape,
    leaving,
    stops,
):
    seen = []

    def body(ctx=CONTEXT):
        for chunk in ctx.chunks(ctx.track(TRACKED[shape](Row.objects.all())), size=4):
            with chunk as rows:
                seen.extend(
                    row["n"] if type(row) is dict else getattr(row, "n", row) for row in rows
                )
                Row.objects.filter(n__in=set(seen) & set(leaving)).delete()

    with temporary_job_type(body) as job:
        for stop in stops:
            harness.stop_next(job, after=stop)
        handle = job.enqueue().wait(60)
    assert (sorted(seen), handle.state, handle.record.run) == (TEN, "succeeded", len(stops) + 1)


def test_tracked_queryset_is_refused_if_finished_and_unfinished_rows_have_changed(harness):  # noqa: F811 - a fixture
    def loops(ctx):
        left = Row.objects.exclude(n__in=[9, 2] if ctx.position else []).order_by("-n")
        return [ctx.chunks(ctx.track(left), size=4)]

    seen, last = run(harness, loops, stop_after=1)
    assert (seen, "got different rows" in last.message) == ([9, 8, 7, 6], True)


def test_tracked_queryset_continues_from_a_position_that_counts_rows(harness):  # noqa: F811 - a fixture
    def loops(ctx):
        rows = Row.objects.order_by("pk")
        return [ctx.chunks(ctx.track(rows if ctx.position else list(rows)), size=4)]

    seen, last = run(harness, loops, stop_after=1)
    assert (seen, last.kind) == (TEN, "succeeded")


@pytest.mark.parametrize(
    ("shape", "key"),
    [
        (lambda n, state: {"id": n, "state": state}, "id"),
        (lambda n, state: (state, n), 1),
        (lambda n, state: SimpleNamespace(id=n, state=state), "id"),
        (lambda n, state: (n, None, state), lambda row: row[:2]),
    ],
)
@pytest.mark.parametrize("have_moved", [False, True])
def test_key_tells_changed_values_from_moved_rows(harness, caplog, shape, key, have_moved):  # noqa: F811 - a fixture
    def loops(ctx):
        is_resumed = bool(ctx.position)
        numbers = TEN[::-1] if is_resumed and have_moved else TEN
        return [ctx.chunks((shape(n, is_resumed) for n in numbers), size=4, key=key)]

    seen, last = run(harness, loops, stop_after=1)
    assert (len(seen), last.kind == "succeeded") == ((4, False) if have_moved else (10, True))
    assert "continued after row" not in caplog.text


@pytest.mark.parametrize(
    ("rows", "key", "words"),
    [
        (Row.objects.all, "n", "leave key out"),
        (lambda: [{"id": 1}], "sku", "a dict has no such field"),
        (lambda: [{"id": [1]}], "id", "must give a string"),
        (lambda: [{"id": 1}], ["id"], "must be a function"),
    ],
)
def test_wrong_key_is_refused_before_the_first_chunk(harness, rows, key, words):  # noqa: F811 - a fixture
    seen, last = run(harness, lambda ctx: [ctx.chunks(rows(), key=key)], stop_after=1)
    assert seen == []
    assert words in last.message


def test_refusal_of_changed_rows_names_key(harness):  # noqa: F811 - a fixture
    def loops(ctx):
        return [ctx.chunks([{"id": n * n, "done": bool(ctx.position)} for n in TEN], size=4)]

    assert "pass key=" in run(harness, loops, stop_after=1)[1].message
