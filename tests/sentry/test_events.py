"""The events of failed jobs, from pumps in the test's own process."""

import asyncio
import json
import logging
import threading
from datetime import timedelta

import pytest
import sentry_sdk
from cryptography.fernet import Fernet
from django.utils import timezone

import backwave_django as backwave
from backwave_django.jobs.ids import new_id
from backwave_django.jobs.payload.codec import decode_call
from backwave_django.logs import SafeLogger
from backwave_django.models import Job, Lease
from backwave_django.store import default_store
from backwave_django.testing import Harness
from tests.release.processes.processes import enqueue_unknown
from tests.support.factories import JobFactory
from tests.support.pumps.attempts import temporary_job_type
from tests.support.pumps.running import RunningNode
from tests.support.sentry.inbox import IS_VERSION_2, error_name
from tests.support.sentry.jobs import ONCE, TOKEN, TWICE, acharge, charge, configure, run_jobs
from tests.support.waiting import until

pytestmark = [
    pytest.mark.django_db(transaction=True),
    pytest.mark.filterwarnings("ignore:The send_default_pii option is deprecated"),
]


def summary(inbox):
    return [(error_name(each), each["level"], each["tags"]["attempt"]) for each in inbox.events]


@pytest.mark.parametrize("job", [charge, acharge], ids=["sync", "async"])
@pytest.mark.parametrize("event_level", [None, logging.ERROR])
def test_a_dead_lettered_job_is_one_event(init_sentry, inbox, job, event_level):
    init_sentry(event_level=event_level)
    handle = job.enqueue(1)
    run_jobs()
    (event,) = inbox.events
    assert event["tags"] == {
        "job_id": str(handle.id),
        "job_type": job.wire_name,
        "queue": "default",
        "attempt": "2",
        "order-1": "seen",
    }
    (error,) = event["exception"]["values"]
    assert (error["type"], error["mechanism"]["handled"]) == ("ConnectionError", False)
    assert error["stacktrace"]["frames"][-1]["function"] == "charge"


def test_failed_attempts_are_warnings_on_request(init_sentry, inbox, settings):
    init_sentry(event_level=logging.WARNING)
    configure(settings, REPORT_RETRIES=True)
    charge.enqueue(1)
    run_jobs()
    assert summary(inbox) == [
        ("ConnectionError", "warning", "1"),
        ("ConnectionError", "error", "2"),
    ]


def test_the_integration_can_be_turned_off(init_sentry, inbox, settings):
    init_sentry(event_level=None, traces_sample_rate=1.0)
    configure(settings, ENABLED=False)
    handle = charge.enqueue(1)
    run_jobs()
    sentry_sdk.flush()
    sent = {kind for kind, _item in inbox.items} - {"log"}  # The SDK collects logs by itself.
    assert (handle.refresh().state, sent) == ("dead_lettered", set())


def test_failures_are_not_subject_to_the_limit_of_log_lines(init_sentry, inbox):
    init_sentry()
    charge.options(max_attempts=1).enqueue_many([(order,) for order in range(30)])
    run_jobs()
    assert len({each["tags"]["job_id"] for each in inbox.events}) == len(inbox.events) == 30


def test_a_job_has_the_tags_of_the_project_but_not_those_of_other_jobs(init_sentry, inbox):
    init_sentry()
    sentry_sdk.set_tag("region", "eu")
    for job, order in [(charge, 1), (charge, 2), (acharge, 3), (acharge, 4)]:
        job.options(max_attempts=1).enqueue(order)
    scope, running = sentry_sdk.get_isolation_scope(), RunningNode(POOL_SIZE=1)
    run = running.node.run
    running.node.run = lambda: sentry_sdk.Scope.set_isolation_scope(scope) or run()
    with running:
        until(lambda: len(inbox.events) == 4)
    for order, event in enumerate(inbox.events, start=1):
        assert [key for key in event["tags"] if "order" in key] == [f"order-{order}"]
        crumbs = [each["message"] for each in event["breadcrumbs"]["values"]]
        assert (event["tags"]["region"], crumbs) == ("eu", [f"charging order {order}"])


@pytest.mark.parametrize("mode", ["signal", "raise"])
def test_a_timeout_is_one_event(init_sentry, inbox, mode):
    def wait(ctx: backwave.JobContext = backwave.context()) -> None:
        while mode == "raise":
            threading.Event().wait(0.01)
        ctx.wait(60)

    init_sentry()
    options = {"timeout_mode": "raise"} if mode == "raise" else {}
    with temporary_job_type(wait, retry=TWICE, timeout=0.3, **options) as job:
        job.enqueue()
        run_jobs()
    assert summary(inbox) == [("JobTimedOut", "error", "2")]
    assert job.wire_name in inbox.events[0]["fingerprint"]
    frames = inbox.events[0]["exception"]["values"][0]["stacktrace"]["frames"]
    assert (frames[0]["abs_path"], frames[0]["function"]) == (__file__, "wait")


def give_up():
    raise backwave.GiveUp("no such order")


def log_and_raise():
    try:
        int("x")
    except ValueError:
        logging.getLogger("shop").exception("no number")
        raise


@pytest.mark.parametrize(
    ("function", "error"),
    [(give_up, "GiveUp"), (log_and_raise, "ValueError"), (lambda: object(), "UnserializableValue")],  # noqa: PLW0108 - a job is a function
)
def test_other_final_failures_of_a_function_are_one_event(init_sentry, inbox, function, error):
    init_sentry()
    with temporary_job_type(function, retry=ONCE) as job:
        job.enqueue()
        run_jobs()
    assert summary(inbox) == [(error, "error", "1")]


def test_a_job_that_cannot_be_decoded_or_run_is_one_event(init_sentry, inbox, settings):
    init_sentry()
    settings.BACKWAVE = {**settings.BACKWAVE, "UNROUTABLE_GRACE": 1}
    Job.objects.filter(pk=charge.enqueue(1).id).update(payload="[]")
    enqueue_unknown("sentry.unknown", job_id=(unknown := new_id()))
    Job.objects.filter(pk=unknown).update(unroutable_since=timezone.now() - timedelta(days=1))
    run_jobs()
    assert set(Job.objects.values_list("state", flat=True)) == {"quarantined"}
    types = sorted(each["tags"]["job_type"] for each in inbox.events)
    assert types == ["sentry.charge", "sentry.unknown"]


def test_a_deadline_that_ends_the_retries_is_one_event(init_sentry, inbox):
    init_sentry()
    retry = backwave.Retry(max_attempts=2, initial=timedelta(hours=1))
    with Harness(raises=False) as harness:
        handle = charge.options(retry=retry, deadline=timedelta(minutes=1)).enqueue(1)
        harness.advance(hours=3)
    assert handle.refresh().state == "dead_lettered"
    assert [error_name(each) for each in inbox.events] == ["JobExpired"]


def test_a_lost_job_that_must_not_start_twice_is_one_event(init_sentry, inbox):
    init_sentry()
    gate = threading.Event()
    with temporary_job_type(lambda: gate.wait(60), at_most_once=True) as job, RunningNode():
        handle = job.enqueue()
        lease = until(Lease.objects.first)
        default_store().expire_dead_pump_leases(pumps=[lease.pump_id], now=timezone.now())
        gate.set()
    assert handle.refresh().state == "dead_lettered"
    assert summary(inbox) == [("JobInterrupted", "error", "1")]


def test_snoozes_waits_and_cancellations_are_not_errors(init_sentry, inbox, settings):
    def patient(ctx: backwave.JobContext = backwave.context()) -> None:
        if ctx.lease_token == 1:
            raise backwave.Snooze(60)
        ctx.snooze("pause", 60)
        raise backwave.Cancelled

    init_sentry(event_level=logging.WARNING, traces_sample_rate=1.0)
    configure(settings, REPORT_RETRIES=True)
    with temporary_job_type(patient) as job, Harness() as harness:
        handle = job.enqueue()
        harness.advance(minutes=5)
    sentry_sdk.flush()
    assert (handle.refresh().state, inbox.events) == ("cancelled", [])
    assert [each.is_ok for each in inbox.spans("queue.process")] == [True] * 3


@pytest.mark.parametrize("is_allowed", [True, False])
def test_arguments_follow_the_settings_for_personal_data(init_sentry, inbox, is_allowed):
    if IS_VERSION_2:
        init_sentry(send_default_pii=is_allowed)
    else:
        init_sentry(data_collection={"queues": is_allowed})
    charge.enqueue(42)
    run_jobs()
    (event,) = inbox.events
    assert event.get("extra", {}).get("arguments") == ({"order": 42} if is_allowed else None)


def test_secret_arguments_are_in_no_event(init_sentry, inbox, settings):
    def sync_shop(shop: int, login: str) -> None:
        sentry_sdk.add_breadcrumb(message=f"GET /orders?key={login}")
        sentry_sdk.capture_message("syncing")
        logging.getLogger("shop").error("slow answer for %s", login, stack_info=True)
        try:
            int(login)
        except ValueError as error:
            raise PermissionError(f"{login} is refused") from error

    init_sentry(
        attach_stacktrace=True,
        add_full_stack=True,
        **{"send_default_pii": True} if IS_VERSION_2 else {},
    )
    settings.BACKWAVE = {**settings.BACKWAVE, "SECRET_KEYS": [Fernet.generate_key()]}
    with temporary_job_type(sync_shop, secret=["login"], retry=ONCE) as job:
        job.enqueue(7, TOKEN)
        run_jobs()
    assert len(inbox.events) == 3
    assert TOKEN not in json.dumps(inbox.items)
    assert inbox.events[-1]["extra"]["arguments"] == {"shop": 7, "login": "********"}


def broken(*_args, **_kwargs):
    raise RuntimeError("Sentry is broken")


@pytest.mark.parametrize("part", ["traces_sampler", "before_send", "transport"])
def test_a_failing_sentry_fails_no_job(init_sentry, monkeypatch, part):
    init_sentry(traces_sample_rate=1.0, **({} if part == "transport" else {part: broken}))
    if part == "transport":
        monkeypatch.setattr(sentry_sdk.get_client().transport, "capture_envelope", broken)
    with temporary_job_type(lambda: charge.enqueue(1) and None) as job:
        job.enqueue()
        run_jobs()
    ends = Job.objects.order_by("id").values_list("state", "spent")
    assert list(ends) == [("succeeded", 0), ("dead_lettered", 2)]
    monkeypatch.undo()


@pytest.mark.parametrize(
    ("is_once", "reason"), [(False, "interrupted too often"), (True, "must not start twice")]
)
def test_the_event_of_a_job_without_a_lease_says_why_it_ended(init_sentry, inbox, is_once, reason):
    init_sentry()
    JobFactory.create(
        state="leased", run=13, at_most_once=is_once, interrupted=12, blamed=0 if is_once else 9
    )
    default_store().expire_leases(limit=10, now=timezone.now())
    (event,) = inbox.events
    assert reason in event["exception"]["values"][0]["value"]


def hang(password: str, ctx: backwave.JobContext = backwave.context()) -> None:
    ctx.wait(60)


@pytest.mark.parametrize("attach_stacktrace", [False, True])
@pytest.mark.parametrize("is_integrated", [False, True])
def test_line_about_a_timeout_has_no_variables(
    init_sentry, inbox, settings, attach_stacktrace, is_integrated
):
    if not is_integrated:
        configure(settings, ENABLED=False)
    init_sentry(event_level=logging.WARNING, attach_stacktrace=attach_stacktrace)
    with temporary_job_type(hang, retry=TWICE, timeout=0.3) as job:
        job.enqueue(password=TOKEN)
        run_jobs()
    assert any("exceeded its timeout" in error_name(each) for each in inbox.events)
    assert TOKEN not in json.dumps(inbox.events)
    assert '"vars"' not in json.dumps(inbox.events)


def test_line_about_an_error_in_our_code_has_no_variables(init_sentry, inbox):
    init_sentry()
    try:
        decode_call("{" + TOKEN)
    except backwave.BackwaveError:
        SafeLogger("backwave.pump").exception("halted")
    (event,) = inbox.events
    assert event["exception"]["values"][-1]["stacktrace"]["frames"]
    assert '"vars"' not in json.dumps(event)


def test_timeout_has_no_source_lines_if_the_project_sends_none(init_sentry, inbox):
    if IS_VERSION_2:
        init_sentry(include_source_context=False)
    else:
        init_sentry(data_collection={"frame_context_lines": 0})
    with temporary_job_type(hang, retry=ONCE, timeout=0.3) as job:
        job.enqueue(password=TOKEN)
        run_jobs()
    (event,) = inbox.events
    assert event["exception"]["values"][0]["stacktrace"]["frames"][0]["function"] == "hang"
    assert "ctx.wait(60)" not in json.dumps(event)


def test_timeout_of_a_job_with_several_tasks_has_one_stack(init_sentry, inbox):
    async def fetch():
        await asyncio.Event().wait()

    async def fetch_all():
        await asyncio.gather(fetch(), fetch())

    init_sentry()
    with temporary_job_type(fetch_all, retry=ONCE, timeout=0.3) as job:
        job.enqueue()
        run_jobs()
    (event,) = inbox.events
    frames = event["exception"]["values"][0]["stacktrace"]["frames"]
    assert [each["function"] for each in frames] == ["fetch_all"]
    assert ", in fetch\n" in event["extra"]["traceback"]


def test_failed_item_is_reported_as_its_own_job(init_sentry, inbox):
    @backwave.job("sentry.index", batch=backwave.Batch(9))
    def index(ids: list[int], ctx=backwave.context()) -> None:
        ctx.fail(ids[1], backwave.GiveUp("rejected"))

    init_sentry(
        **{"send_default_pii": True} if IS_VERSION_2 else {"data_collection": {"queues": True}}
    )
    _first, second = index.enqueue_many([([111_111_111],), ([222_222_222],)])
    run_jobs()
    (event,) = inbox.events
    assert event["tags"]["job_id"] == str(second.id)
    arguments = json.dumps([event.get("extra"), event.get("contexts")])
    assert ("111111111" in arguments, "222222222" in arguments) == (False, True)
