"""Several limits on a job type, and holds, as authors and operators meet them."""

from contextlib import suppress
from datetime import timedelta
from io import StringIO

import pytest
from django.core.management import CommandError, call_command
from django.urls import reverse
from django.utils.http import http_date

import backwave_django as backwave
from backwave_django import Limit, monitor, operations
from backwave_django.core.limits.keys import job_limit_keys, join_keys
from backwave_django.core.schedules.schedule import INHERITED_OPTIONS_TAG
from backwave_django.logs import warn_once
from backwave_django.models import Job, OperatorAction, Outcome, Schedule
from backwave_django.models.queue import Hold
from backwave_django.monitor.health.stall_detector import StallDetector
from backwave_django.monitor.limits import has_limit_key_condition
from backwave_django.testing import Harness
from tests.admin.conftest import confirm_action
from tests.release.docs.conftest import project  # noqa: F401 - It forgets the job types of a test.
from tests.support.builders import ACTOR

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("project")]

VENDOR = Limit("several.vendor", 3)
SHOP = Limit("several.shop:*", rate="100/second", by=lambda shop: shop, strict=False)


@pytest.fixture
def harness():
    with Harness() as harness:
        yield harness


def declare(limit, error=None, **options):
    def call(shop):
        if error is not None:
            raise error

    return backwave.job("several.call", limit=limit, **options)(call)


def keys_of(handle):
    return job_limit_keys(Job.objects.get(pk=handle.id).limit_key)


def run(*arguments):
    call_command(*map(str, arguments), stdout=(out := StringIO()))
    return out.getvalue()


@pytest.mark.parametrize(
    ("limit", "text"),
    [
        ([VENDOR, VENDOR], "is listed twice"),
        ([Limit(f"k{n}", 1) for n in range(9)], "at most 8 limits, not 9"),
        ([SHOP, Limit("several.shop:all", 9)], "matches 'several.shop:.', whose values"),
        ([Limit("several.shop:eu:*", 9, by=lambda shop: shop), SHOP], "would apply to it too"),
        ([VENDOR, "shop"], "or a list of them"),
        ([Limit("a" * 100, 1), Limit("b" * 100, 1)], "200 characters in total, but only 173 fit"),
    ],
)
def test_bad_list_is_refused_at_the_declaration(limit, text):
    with pytest.raises(backwave.InvalidOption, match=text):
        declare(limit)


def test_key_in_a_list_must_have_the_numbers_that_it_has_elsewhere():
    backwave.job("several.other", limit=Limit(VENDOR.key, 4))(lambda: None)
    with pytest.raises(backwave.InvalidDeclaration, match="use the same"):
        declare([SHOP, VENDOR])


def test_keys_of_an_enqueue():
    call = declare([SHOP, VENDOR])
    assert keys_of(call.enqueue("a|b")) == (VENDOR.key, "several.shop:a|b")
    assert keys_of(call.enqueue(None)) == (VENDOR.key,)
    with pytest.raises(backwave.InvalidOption, match="shorten them"):
        call.enqueue("x" * 180)
    keys = [VENDOR.key, "several.shop:a|b", "several.shop:A|b", "several.shop:a", "b"]
    assert [Job.objects.filter(has_limit_key_condition(key)).count() for key in keys] == [
        2,
        1,
        0,
        0,
        0,
    ]


@pytest.mark.parametrize("stored", [None, VENDOR.key, "several.shop:7", join_keys(["x", "y"])])
def test_stored_jobs_get_the_limits_that_are_deployed_later(harness, stored):
    handles = declare([SHOP, VENDOR]).enqueue_many([(7,)] * 5)
    Job.objects.update(limit_key=stored)
    harness.run_until_idle()
    assert Job.objects.filter(state="succeeded", spent=0).count() == 5
    assert {keys_of(each) for each in handles} == {(VENDOR.key, "several.shop:7")}


def test_stored_job_whose_new_keys_are_too_long_counts_under_the_patterns(harness):
    handle = declare(None).enqueue("x" * 180)
    declare([SHOP, VENDOR])
    assert handle.wait(5).state == "succeeded"
    assert keys_of(handle) == (VENDOR.key, SHOP.key)


def test_stored_jobs_use_no_rate_to_get_a_new_limit(settings):
    settings.BACKWAVE = {"LIMITS": {"default": {"RATE": "3/hour", "STRICT": False}}}
    limits = [SHOP, Limit("several.quota", rate="3/hour", strict=False)]
    with Harness() as harness:
        declare(limits).enqueue_many([(shop,) for shop in range(5)])
        declare([*limits, VENDOR])
        harness.advance(minutes=19)
        assert Job.objects.filter(state="succeeded").count() == 3
        harness.advance(minutes=1)
        assert Job.objects.filter(state="succeeded").count() == 4


def test_saved_schedule_follows_the_limits_of_a_deploy(harness):
    hourly, daily = (
        Limit("several.hourly", rate="1/hour", strict=False),
        Limit("several.daily", rate="1/day", strict=False),
    )
    backwave.save_schedule("bill", every="1 hour", job=declare([hourly, daily]).s(7))
    declare([hourly, SHOP])
    backwave.job("several.other", limit=daily)(lambda: None)
    harness.advance(hours=3)
    assert [(job.state, job_limit_keys(job.limit_key)) for job in Job.objects.all()] == [
        ("succeeded", (hourly.key, "several.shop:7"))
    ] * 3


@pytest.mark.parametrize(
    ("own", "expected"),
    [({}, ("new", -5)), ({"queue": "own"}, ("own", -5)), ({"priority": 1}, ("new", -1))],
)
def test_saved_schedule_follows_the_queue_and_priority_of_a_deploy(harness, own, expected):
    backwave.save_schedule("bill", every=60, job=declare(None).options(**own).s(7))
    declare(None, queue="new", priority=5)
    shown = monitor.read_schedule_view("bill", clock=harness.now).schedule
    assert (shown.queue, -shown.priority) == expected
    operations.trigger_schedule("bill", actor=ACTOR, now=harness.now)
    harness.advance(minutes=2)
    assert list(Job.objects.values_list("queue", "priority", "tags")) == [(*expected, {})] * 3


def shop_by(by):
    return Limit(SHOP.key, rate="100/second", by=by, strict=False)


@pytest.mark.parametrize(
    ("before", "after", "keys", "share"),
    [
        ({}, {"share": "shop"}, (), "9"),
        ({"share": "shop"}, {}, (), ""),
        ({"share": lambda shop: shop % 4}, {"share": lambda shop: shop // 4}, (), "2"),
        ({"limit": SHOP}, {"limit": shop_by(lambda shop: shop // 4)}, ("several.shop:2",), ""),
        ({"limit": SHOP}, {"limit": shop_by(lambda: None)}, (), ""),
    ],
)
def test_each_run_of_a_saved_schedule_gets_current_keys(harness, before, after, keys, share):
    backwave.save_schedule("bill", every=60, job=declare(**{"limit": None} | before).s(9))
    declare(**{"limit": None} | after)
    operations.trigger_schedule("bill", actor=ACTOR, now=harness.now)
    harness.advance(minutes=2)
    runs = [
        (job.state, job_limit_keys(job.limit_key), job.share or "") for job in Job.objects.all()
    ]
    assert runs == [("succeeded", keys, share)] * 3


@pytest.mark.parametrize(
    ("after", "warning"),
    [
        ({"share": lambda shop: shop / 0}, "computing them raised ZeroDivisionError"),
        (
            {"share": "shop", "unique": lambda shop: f"s{shop}", "if_duplicate": "allow"},
            "ignore its unique=",
        ),
    ],
)
def test_saved_schedule_that_cannot_follow_its_type_runs_and_warns(harness, caplog, after, warning):
    warn_once.cache_clear()
    backwave.save_schedule("bill", every=60, job=declare(SHOP, share="shop").s(7))
    declare(SHOP, **after)
    harness.advance(minutes=2)
    assert list(Job.objects.values_list("state", "share")) == [("succeeded", "7")] * 2
    assert caplog.text.count(warning) == 1


def test_schedule_that_was_saved_with_checksums_still_follows_its_type(harness):
    backwave.save_schedule("bill", every=60, job=declare(None).s(7))
    Schedule.objects.update(tags={INHERITED_OPTIONS_TAG: "queue priority 1b2c3d4e=0a1b2c3d"})
    declare(None, priority=5, share="shop")
    harness.advance(minutes=1)
    assert list(Job.objects.values_list("priority", "share", "tags")) == [(-5, "7", {})]


def test_by_may_name_a_parameter(harness):
    stored = declare(None).enqueue(6)
    call = declare(shop_by("shop"))
    handles = [stored, call.enqueue(7), call.enqueue(shop=8), call.enqueue(None)]
    harness.run_until_idle()
    expected = [("several.shop:6",), ("several.shop:7",), ("several.shop:8",), ()]
    assert [keys_of(each) for each in handles] == expected


def test_by_must_name_a_parameter_that_is_no_secret():
    with pytest.raises(backwave.InvalidOption, match=r"by='shpo'.*a parameter \(shop\)"):
        declare(shop_by("shpo"))
    with pytest.raises(backwave.InvalidDeclaration, match="by='shop' would store a secret"):
        declare(shop_by("shop"), secret=["shop"])


@pytest.mark.parametrize(
    ("key", "is_known"),
    [("several.vendro", False), ("several.shop", False), ("shop:*", False)]
    + [(key, True) for key in (VENDOR.key, SHOP.key, "several.shop:7", "several.*")],
)
def test_limit_of_a_mistyped_key_gets_a_warning(admin_client, key, is_known):
    declare([SHOP, VENDOR])
    call_command("backwave_limit", "--key", key, "0", stderr=(errors := StringIO()))
    page = admin_client.get(reverse("admin:backwave_limit_changelist")).content.decode()
    assert {"Check its spelling" in text for text in (errors.getvalue(), page)} == {not is_known}


def test_removed_limit_stops_no_stored_job(harness):
    declare([SHOP, VENDOR]).enqueue_many([(7,)] * 5)
    declare(SHOP)
    assert harness.crash_pump() == 5


def test_why_names_the_key_that_is_full(harness):
    *_, last = declare([SHOP, VENDOR]).enqueue_many([(7,)] * 4)
    assert harness.crash_pump() == 3
    assert "several.vendor is at its limit: 3 of 3 jobs are running. Held by" in run(
        "backwave_why", last.id
    )
    views = monitor.list_known_limits("several", clock=monitor.database_clock())
    assert {v.key: v.running for v in views} == {SHOP.key: 0, "several.shop:7": 3, VENDOR.key: 3}


def test_why_names_a_reserved_place(harness):
    plain = backwave.job("several.plain", limit=VENDOR)(lambda: None)
    *_, last = plain.enqueue_many([()] * 4)
    assert harness.crash_pump() == 3
    plain_waits_from = harness.now + timedelta(seconds=1)
    Job.objects.filter(pk=last.id).update(due_at=plain_waits_from)
    declare([SHOP, VENDOR]).options(queue="mail").enqueue(7)
    harness.advance(seconds=2)
    text = "is reserved for a job with several.vendor, several.shop:7 in queue mail."
    assert text in run("backwave_why", last.id)


def held(seconds=600, key=SHOP.key):
    return backwave.RetryAfter(seconds, hold=key)


@pytest.mark.parametrize("attempts", [1, 2])
@pytest.mark.parametrize(
    "error",
    [held(), held(key=SHOP), held(key="several.shop:7"), ExceptionGroup("", [held(5), held()])],
)
def test_hold_stops_one_shop_also_after_the_last_attempt(harness, attempts, error):
    declare([SHOP, VENDOR], error, retry=backwave.Retry(max_attempts=attempts)).enqueue(7)
    with suppress(ExceptionGroup):  # The harness takes a group for a mistake.
        harness.run_until_idle()
    waiting, other = declare([SHOP, VENDOR]).enqueue_many([(7,), (8,)])
    assert (harness.advance(seconds=599), other.refresh().state) == (1, "succeeded")
    assert "several.shop:7 is on hold" in run("backwave_why", waiting.id)
    harness.advance(seconds=1)
    assert waiting.refresh().state == "succeeded"


@pytest.mark.parametrize("key", ["shop:*", "several.shop:8", 7, [SHOP.key]])
def test_hold_of_another_limit_is_an_error_and_the_job_is_retried(harness, key):
    handle = declare([SHOP, VENDOR], held(key=key), retry_on=()).enqueue(7)
    with pytest.raises(backwave.InvalidOption, match="no key was held"):
        handle.wait(5)
    job, outcome = Job.objects.get(), Outcome.objects.get()
    assert (job.state, job.due_at - outcome.finished_at) == ("scheduled", timedelta(seconds=600))
    assert "('several.shop:*', 'several.vendor')" in outcome.message


@pytest.mark.parametrize("keys", [(SHOP.key, SHOP.key), (VENDOR.key, SHOP.key)])
def test_each_task_of_an_async_job_may_hold_a_key(harness, keys):
    @backwave.job("several.tasks", limit=[SHOP, VENDOR])
    async def tasks(shop):
        raise ExceptionGroup("", [held(5, keys[0]), held(600, keys[1])])

    tasks.enqueue(7)
    with suppress(ExceptionGroup):
        harness.run_until_idle()
    assert Hold.objects.count() == len(set(keys))
    assert harness.advance(seconds=599) == 0


@pytest.mark.parametrize(("signal", "spent"), [(backwave.Snooze, 0), (backwave.RetryAfter, 1)])
def test_job_and_hold_wait_until_the_date_in_a_header(harness, signal, spent):
    until = harness.now.replace(microsecond=0) + timedelta(minutes=10)
    declare(SHOP, signal(http_date(until.timestamp()), hold=SHOP)).enqueue(7)
    harness.run_until_idle()
    assert Job.objects.values_list("due_at", "spent").get() == (until, spent)
    assert Hold.objects.values_list("key", "until").get() == ("several.shop:7", until)
    declare(SHOP).enqueue(7)
    assert (harness.advance(minutes=9), harness.advance(minutes=1)) == (0, 2)


def test_snooze_with_the_hold_of_another_limit_fails_the_attempt(harness):
    handle = declare(SHOP, backwave.Snooze(600, hold="shop:*")).enqueue(7)
    with pytest.raises(backwave.InvalidOption, match="no key was held"):
        handle.wait(5)
    assert Job.objects.values_list("state", "spent").get() == ("scheduled", 1)


@pytest.mark.parametrize(
    ("other", "spent"), [(backwave.Snooze(5, hold=SHOP), 0), (backwave.RetryAfter(5), 1)]
)
def test_longest_hold_of_a_snoozing_task_begins(harness, other, spent):
    until = harness.now + timedelta(minutes=10)

    @backwave.job("several.tasks", limit=SHOP)
    async def tasks(shop):
        raise ExceptionGroup("", [other, backwave.Snooze(until, hold=SHOP)])

    tasks.enqueue(7)
    with suppress(ExceptionGroup):
        harness.run_until_idle()
    assert (Hold.objects.get().until, Job.objects.get().spent) == (until, spent)


def test_health_counts_no_job_that_a_hold_or_any_full_key_stops(harness):
    declare([SHOP, VENDOR], held()).enqueue(7)
    harness.run_until_idle()
    call = declare([SHOP, VENDOR])

    def count_startable_jobs():
        clock = monitor.database_clock()
        queues = monitor.read_queue_views(clock=clock)
        return dict(StallDetector(queues, [], clock=clock).count_startable_jobs(queues))["default"]

    call.enqueue_many([(7,)] * 5)
    assert count_startable_jobs() == 0
    call.enqueue_many([(8,), (9,)] * 2)
    assert count_startable_jobs() == 3


def test_job_that_by_has_exempted_holds_nothing(harness):
    declare([SHOP, VENDOR], held()).enqueue_many([(None,)] * 5)
    assert harness.run_until_idle() == 5


@pytest.mark.parametrize("where", ["command", "admin"])
def test_operator_sees_and_lifts_a_hold(harness, admin_client, where):
    declare(SHOP, held()).enqueue(7)
    harness.run_until_idle()
    declare(SHOP).enqueue(7)
    if where == "command":
        with suppress(SystemExit):  # No pump is running.
            call_command("backwave_status", stdout=(status := StringIO()))
        assert "several.shop:7 is on hold" in status.getvalue()
        with pytest.raises(CommandError, match=r"Held keys: several\.shop:7"):
            run("backwave_limit", "--key", SHOP.key, "--lift-hold")
        run("backwave_limit", "--key", "several.shop:7", "--lift-hold")
    else:
        page = admin_client.get(reverse("admin:backwave_limit_changelist")).content.decode()
        url = reverse("admin:backwave_limit_lift", args=["several.shop_3A7"])
        assert ("several.shop:7 is on hold" in page, url in page) == (True, True)
        confirm_action(admin_client, url, reason="the vendor is back")
    assert [*OperatorAction.objects.values_list("action", "target")] == [
        ("lift_hold", "several.shop:7")
    ]
    assert harness.run_until_idle() == 1


def test_line_keeps_its_order_and_a_sleeping_job_has_no_place(harness):
    seen = []
    limits = [Limit("several.one", 1), SHOP]

    @backwave.job("several.nap", limit=limits, unique=lambda shop: f"s{shop}", if_duplicate="wait")
    def nap(shop, ctx=backwave.context()):
        ctx.snooze("nap", 60)
        seen.append(ctx.leased.job_id)

    first, second, other = nap.enqueue_many([(7,), (7,), (8,)])
    harness.advance(seconds=60)
    assert set(seen) == {first.id, other.id}
    harness.advance(seconds=60)
    assert seen[2:] == [second.id]


@pytest.mark.parametrize("atomic", [False, True])
def test_hold_outlasts_the_rollback_of_a_step_or_an_atomic_job(harness, atomic):
    def call_shop():
        raise held()

    @backwave.job("several.steps", limit=[SHOP, VENDOR], atomic=atomic)
    def steps(shop, ctx=backwave.context()):
        return call_shop() if atomic else ctx.remember("call", call_shop)

    steps.enqueue_many([(7,)])
    harness.run_until_idle()
    assert Hold.objects.get().key == "several.shop:7"
