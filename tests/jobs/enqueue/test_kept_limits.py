"""A job under ``until="finished"`` keeps its slot from its first start until it has finished."""

import threading
from datetime import timedelta

import pytest
from django.utils.html import strip_tags

import backwave_django as backwave
from backwave_django import monitor, operations
from backwave_django.core.errors import InvalidDeclaration
from backwave_django.core.groups import PumpStopConditions
from backwave_django.models import Job
from backwave_django.models.queue import LimitChange
from backwave_django.store import default_store
from backwave_django.testing import Harness
from tests.support.factories import PumpFactory
from tests.support.pumps.running import RunningNode
from tests.support.waiting import until

pytestmark = pytest.mark.django_db

HOUR = timedelta(hours=1)
RETRY = backwave.Retry(max_attempts=2, initial=HOUR, maximum=HOUR)
started = []


@pytest.fixture(autouse=True)
def _fresh():
    started.clear()


@pytest.fixture
def harness():
    with Harness(raises=False) as opened:
        yield opened


def kept(number=1, key="exports:*", **options):
    return backwave.Limit(key, number, **{"by": "shop", "until": "finished", **options})


def note_start(name):
    if name not in started:
        started.append(name)


def export(name, shop=1, ctx=backwave.context()):
    note_start(name)
    match ctx.wait_for("approval", timeout="30 days"):
        case "fail":
            raise ValueError("no")
        case "give up":
            raise backwave.GiveUp("no")
        case "cancel":
            raise backwave.Cancelled("no")
        case "refuse":
            return object()
    return None


def deploy(limit, function=export, **options):
    return backwave.job("kept.export", limit=limit, retry=RETRY, **options)(function)


def enqueue(job, names, harness, **kwargs):
    handles = [job.enqueue(name, **kwargs) for name in names]
    harness.run_until_idle()
    return handles


def test_each_shop_has_two_under_way_and_the_others_follow_in_order(harness):
    job = deploy(kept(2))
    first, second, *_ = enqueue(job, "abcd", harness)
    enqueue(job, "x", harness, shop=2)
    enqueue(job, "yz", harness, shop=None)
    assert started == list("abxyz")
    second.send("approval")
    harness.run_until_idle()
    assert (second.refresh().state, started[5:]) == ("succeeded", ["c"])
    first.send("approval")
    harness.run_until_idle()
    assert started[5:] == ["c", "d"]


@pytest.mark.parametrize("how", ["sleep", "snooze", "retry", "gather", "deploy"])
def test_slot_is_kept_through_each_kind_of_wait(harness, how):
    part = backwave.job("kept.part")(lambda: None)

    def wait(name, shop=1, ctx=backwave.context()):
        note_start(name)
        if how == "gather":
            ctx.gather("parts", [part.options(delay=HOUR).s()])
        elif how in {"sleep", "deploy"}:
            ctx.remember("step", lambda: 1)
            ctx.snooze("pause", HOUR)
        elif ctx.lease_token == 1:
            raise backwave.Snooze(HOUR) if how == "snooze" else ValueError()

    job = deploy(kept(), wait)
    if how == "deploy":
        harness.stop_next(job)
    first, _second = enqueue(job, "ab", harness)
    harness.advance(minutes=20)
    assert started == ["a"]
    harness.advance(hours=1)
    assert (first.refresh().state, started) == ("succeeded", ["a", "b"])


ENDS = {
    "success": lambda handle: handle.send("approval"),
    "giving up": lambda handle: handle.send("approval", "give up"),
    "last attempt": lambda handle: handle.send("approval", "fail"),
    "own cancellation": lambda handle: handle.send("approval", "cancel"),
    "refused output": lambda handle: handle.send("approval", "refuse"),
    "operator": lambda handle: handle.cancel(actor="maria"),
    "closed owner": lambda _handle: operations.close_owner("acme", actor="maria"),
    "deletion": lambda handle: Job.objects.filter(pk=handle.id).delete(),
    "superseding": lambda _handle: (
        backwave.job("kept.other")(lambda: None)
        .options(unique="first", if_duplicate="supersede", owner="acme")
        .enqueue()
    ),
}


@pytest.mark.parametrize("end", ENDS)
def test_each_end_frees_one_slot(harness, end):
    job = deploy(kept())
    first = job.options(owner="acme", unique="first", if_duplicate="supersede").enqueue("a")
    enqueue(job, "bc", harness)
    assert started == ["a"]
    ENDS[end](first)
    harness.advance(hours=2)
    assert not Job.objects.filter(pk=first.id, terminal_at=None).exists()
    assert started == ["a", "b"]


def test_keeper_that_expires_frees_its_slot(harness):
    def fail(name, shop=1):
        note_start(name)
        raise backwave.Snooze(HOUR)

    job = deploy(kept(), fail)
    first = job.options(deadline=HOUR / 2).enqueue("a")
    enqueue(job, "bc", harness)
    harness.advance(minutes=31)
    assert (first.refresh().cause, started) == ("expired", ["a", "b"])


def test_keeper_keeps_its_slot_through_a_crash(harness):
    first, _second = enqueue(deploy(kept()), "ab", harness)
    first.send("approval")
    assert harness.crash_pump() == 1
    assert (harness.run_until_idle(), started) == (0, ["a"])
    harness.advance(minutes=10)
    assert (first.refresh().state, started) == ("succeeded", ["a", "b"])


@pytest.mark.parametrize("seconds", [0, 5])
def test_requeued_job_waits_for_a_new_slot(harness, seconds):
    first, second = enqueue(deploy(kept()), "ab", harness)
    first.cancel(actor="maria")
    if seconds:
        harness.advance(seconds=seconds)
    started.remove("a")
    first.requeue(actor="maria")
    harness.run_until_idle()
    assert len(started) == 1
    keeper = {"a": first, "b": second}[started[0]]
    assert keeper is second or not seconds
    keeper.send("approval")
    harness.run_until_idle()
    assert sorted(started) == ["a", "b"]


def test_requeued_job_is_not_under_way_because_its_claim_was_lost(harness):
    first, _second = enqueue(deploy(kept(2)), "ab", harness)
    first.cancel(actor="maria")
    enqueue(deploy(kept(2)), "c", harness)
    started.remove("a")
    first.requeue(actor="maria")
    assert harness.crash_pump() == 1
    harness.advance(minutes=10)
    assert started == ["b", "c"]


def test_job_that_has_saved_a_step_is_under_way_when_the_limit_comes(harness):
    def steps(name, shop=1, ctx=backwave.context()):
        ctx.remember("first", operations.pause_job_type, "kept.export", actor="deploy")
        ctx.remember("second", note_start, name)

    old = deploy(None, steps)
    harness.stop_next(old)
    (first,) = enqueue(old, "a", harness)
    enqueue(backwave.job("kept.other", limit=kept())(export), "b", harness)
    deploy(kept(), steps)
    operations.resume_job_type("kept.export", actor="deploy")
    harness.run_until_idle()
    assert (first.refresh().state, started) == ("succeeded", ["b", "a"])


@pytest.mark.parametrize("options", [{}, {"from_step": "last"}])
def test_rerun_waits_for_a_slot(harness, options):
    def steps(name, shop=1, ctx=backwave.context()):
        export(name, shop, ctx)
        ctx.remember("last", lambda: 1)

    first, _second = enqueue(deploy(kept(), steps), "ab", harness)
    first.send("approval")
    harness.run_until_idle()
    started.clear()
    first.rerun(actor="maria", **options)
    harness.run_until_idle()
    assert (Job.objects.count(), started) == (3, [])


def test_operators_zero_stops_keepers_and_a_higher_number_admits_more(harness):
    first, *_ = enqueue(deploy(kept()), "abcd", harness)
    operations.set_limit("exports:*", number=0, actor="maria")
    first.send("approval")
    assert harness.run_until_idle() == 0
    operations.set_limit("exports:1", number=2, actor="maria")
    harness.run_until_idle()
    assert (first.refresh().state, started) == ("succeeded", list("abc"))


def test_blocked_job_keeps_no_slot_of_another_limit_from_the_keeper(harness):
    job = deploy([backwave.Limit("export-service", 1), kept()])
    first = job.enqueue("a")
    job.options(queue="other").enqueue("b")
    harness.run_until_idle()
    harness.advance(minutes=5)
    first.send("approval")
    harness.run_until_idle()
    assert (first.refresh().state, started) == ("succeeded", ["a", "b"])


@pytest.mark.parametrize(
    "before",
    [None, kept(9, until="returned"), kept(9, "former:*")],
    ids=["none", "returned", "key"],
)
def test_jobs_under_way_become_keepers_of_a_new_limit_even_if_it_is_full(harness, before):
    def twice(name, shop=1, ctx=backwave.context()):
        note_start(name)
        ctx.snooze("pause", HOUR)
        ctx.wait_for("approval", timeout="30 days")

    old = deploy(before, twice)
    first, second = enqueue(old, "ab", harness)
    old.options(delay=2 * HOUR).enqueue("c")
    deploy(kept(), twice)
    harness.advance(hours=3)
    assert [each.refresh().waiting_for for each in (first, second)] == [("approval",)] * 2
    first.send("approval")
    harness.run_until_idle()
    assert (first.refresh().state, started) == ("succeeded", ["a", "b"])
    second.send("approval")
    harness.run_until_idle()
    assert started == ["a", "b", "c"]


@pytest.mark.parametrize("before", [None, kept(9, until="returned")], ids=["none", "returned"])
def test_stored_jobs_that_have_not_started_obey_a_new_limit(harness, before):
    deploy(before).enqueue_many([(name,) for name in "abcde"])
    deploy(kept(2))
    harness.advance(minutes=1)
    assert len(started) == 2


@pytest.mark.parametrize(
    ("after", "count"), [(None, 4), (kept(until="returned"), 4), (kept(3), 3)], ids=repr
)
def test_removed_or_raised_limit_lets_the_waiting_jobs_start(harness, after, count):
    enqueue(deploy(kept()), "abcd", harness)
    deploy(after)
    harness.run_until_idle()
    assert len(started) == count


@pytest.mark.parametrize(
    ("declare", "words"),
    [
        (lambda: kept(until="done"), '"returned" or "finished"'),
        (lambda: kept(rate="1/second", strict=False), "only to a number"),
        (lambda: kept(None), "needs the number"),
        (lambda: kept(key="x" * 190 + "*"), "shorten"),
        (lambda: deploy([kept(), kept(key="other:*")]), "only one limit"),
        (lambda: deploy([kept(), backwave.Limit("exports:big", 1)]), "another until="),
        (lambda: backwave.Limit("backwave.slot|a", 1), "reserved"),
    ],
)
def test_mistakes_are_refused_at_import(declare, words):
    with pytest.raises(backwave.InvalidOption, match=words):
        declare()


@pytest.mark.parametrize("other", [kept(until="returned"), backwave.Limit("exports:big", 1)])
def test_key_is_kept_in_all_declarations_or_in_none(other):
    deploy(kept())
    with pytest.raises(InvalidDeclaration, match=r"until='finished' in .* until='returned'"):
        backwave.job("kept.other", limit=other)(lambda shop: shop)


@pytest.mark.parametrize("is_direct", [True, False])
@pytest.mark.parametrize("part_shop", [1, 2])
def test_gather_refuses_a_part_that_needs_a_key_kept_above_it(harness, is_direct, part_shop):
    part = backwave.job("kept.part", limit=kept(5))(lambda shop: shop)

    @backwave.job("kept.middle", retry=backwave.Retry(max_attempts=1))
    def middle(ctx=backwave.context()):
        ctx.gather("parts", [part.s(part_shop)])

    def top(shop=1, ctx=backwave.context()):
        ctx.gather("parts", [part.s(part_shop) if is_direct else middle.s()])

    deploy(kept(5), top).enqueue()
    harness.advance(hours=2)
    assert Job.objects.filter(wire_name="kept.part").exists() is (part_shop == 2)
    failed = Job.objects.filter(state="dead_lettered")
    messages = [backwave.JobHandle(job.pk).history().attempts[0].failure.message for job in failed]
    assert ["'exports:1', but kept.export keeps one" in text for text in messages] == (
        [True] if part_shop == 1 else []
    )


def test_wait_names_the_keepers_and_what_they_wait_for(harness, admin_client):
    first, second = enqueue(deploy(kept()), "ab", harness)
    keeper = f"kept.export {first.id} keeps a slot. The job is waiting for the event “approval”."
    reason = second.explain()[0]
    assert (reason.code, keeper in reason.text) == ("limit", True)
    assert "exports:1 is at its limit: 1 of 1 jobs are under way" in reason.text
    assert "limit" not in [each.code for each in first.explain()]
    for page in ("limit/", f"job/{second.id}/change/"):
        assert keeper in strip_tags(admin_client.get(f"/admin/backwave/{page}").text)


def severe_alerts(harness):
    PumpFactory(
        started_at=harness.now - 2 * HOUR,
        seen_at=harness.now,
        wire_names=dict.fromkeys(Job.objects.values_list("wire_name", flat=True), 1),
        call_rate=1.0,
    )
    alerts = monitor.compute_alerts(clock=harness.now)
    return [alert for alert in alerts if alert.severe]


@pytest.mark.parametrize(("days", "codes"), [(1, []), (4, ["stuck"])])
def test_health_allows_a_days_approval_but_no_endless_wait(harness, days, codes):
    enqueue(deploy(kept()), "ab", harness)
    harness.advance(days=days)
    alerts = severe_alerts(harness)
    assert [alert.code for alert in alerts] == codes
    assert all("exports:1" in alert.text for alert in alerts)


def test_health_allows_a_long_sleep(harness):
    def sleep(name, shop=1, ctx=backwave.context()):
        ctx.snooze("pause", "30 days")

    enqueue(deploy(kept(), sleep), "ab", harness)
    harness.advance(days=9)
    assert severe_alerts(harness) == []


def test_health_finds_keepers_that_gather_each_others_keys(harness):
    part = backwave.job("kept.part", limit=kept())(lambda shop: shop)

    def cross(shop, ctx=backwave.context()):
        ctx.snooze("both have started", 1)
        ctx.gather("parts", [part.s(3 - shop)])

    enqueue(deploy(kept(), cross), (1, 2), harness)
    harness.advance(hours=2)
    assert [alert.code for alert in severe_alerts(harness)] == ["stuck"]


@pytest.mark.django_db(transaction=True)
@pytest.mark.slow
@pytest.mark.parametrize("is_async", [False, True])
def test_real_pumps_never_have_more_under_way_than_the_number(is_async):
    under_way, counts, lock = set(), [], threading.Lock()

    def count(name, *, has_begun):
        with lock:
            (under_way.add if has_begun else under_way.discard)(name)
            counts.append(len(under_way))

    def work(name, shop=1, ctx=backwave.context()):
        count(name, has_begun=True)
        ctx.snooze("pause", 0.05)
        count(name, has_begun=False)

    async def awork(name, shop=1, ctx=backwave.context()):
        count(name, has_begun=True)
        await ctx.asnooze("pause", 0.05)
        count(name, has_begun=False)

    deploy(kept(2), awork if is_async else work).enqueue_many([(n,) for n in range(12)])
    with RunningNode(POOL_SIZE=4), RunningNode(POOL_SIZE=4):
        until(lambda: Job.objects.filter(state="succeeded").count() == 12)
    assert max(counts) == 2


@pytest.mark.django_db(transaction=True)
@pytest.mark.slow
def test_drain_ends_while_jobs_wait_behind_a_sleeping_keeper():
    deploy(kept()).enqueue_many([("a",), ("b",)])
    with RunningNode(stop=PumpStopConditions(when_idle=True)) as node:
        node.join()
    assert started == ["a"]


def test_changes_that_an_operators_deletion_records_are_purged(harness):
    job = deploy(kept())
    for shop in range(3):
        (handle,) = enqueue(job, "a", harness, shop=shop)
        operations.cancel([handle.id], actor="maria")
        operations.delete([handle.id], actor="maria")
    for hours, expected in ((0, 3), (1, 3), (3, 0)):
        default_store().purge(limit=100, now=harness.now + hours * HOUR)
        assert LimitChange.objects.count() == expected


@pytest.mark.parametrize(
    ("others", "longest"), [([], 168), ([backwave.Limit("b", 1)], 169 - 2 - 1)]
)
def test_longest_key_is_the_documented_one(others, longest):
    job = deploy([kept(key="k*"), *others])
    job.enqueue("a", shop="s" * (longest - 1))
    with pytest.raises(backwave.InvalidOption, match="shorten"):
        job.enqueue("a", shop="s" * longest)
