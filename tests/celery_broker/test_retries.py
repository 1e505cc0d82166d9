"""Every retry of a task is the next attempt of its job, and its message replaces the job's."""

import logging
from datetime import timedelta

import pytest
from celery.exceptions import Reject
from django.urls import reverse

from backwave_django import monitor, operations
from backwave_django.celery_broker import job_type
from backwave_django.jobs.enqueue.limits import Limit
from backwave_django.models import Job, Outcome
from backwave_django.monitor.health.alerts import compute_alerts
from backwave_django.pumps.joblog import install_job_log_capture
from backwave_django.store import default_store
from backwave_django.testing import Harness
from tests.celery_broker.test_effects import declare, note
from tests.support.builders import ACTOR
from tests.support.celery.mill.work import NOTES, Jam


class Unpicklable(Exception):
    def __init__(self, *, status):
        super().__init__(f"status {status}")


def call_vendor(error):
    raise error


def pass_the_handled_error(self):
    try:
        call_vendor(Unpicklable(status=503))
    except Unpicklable as error:
        raise self.retry(exc=error, countdown=60) from error


def pass_a_new_error(self):
    raise self.retry(exc=Jam(), countdown=60)


def pass_an_earlier_error(self):
    try:
        call_vendor(Jam())
    except Jam as error:
        earlier = error
    raise self.retry(exc=earlier, countdown=60)


def leave_it_to_autoretry(self):
    call_vendor(TimeoutError())


def pass_through(call_next):
    return lambda ctx: call_next(ctx)  # noqa: PLW0108 - for its frame


def turn_pages(self, page=0):
    NOTES.append((page, self.request.retries))
    raise self.retry(kwargs={"page": page + 1}, exc=Jam(), countdown=60)


def retry_with(self, options):
    raise self.retry(exc=Jam(), countdown=60, **options)


def requeue(harness):
    operations.requeue([Job.objects.get().pk], actor=ACTOR, now=harness.now)


def test_tasks_that_keep_retrying_raise_an_alert(make_app, harness):
    task = declare(make_app(), turn_pages, bind=True, max_retries=None)
    for _ in range(3):
        task.delay()
    harness.advance(minutes=12)
    assert set(Job.objects.values_list("state", flat=True)) == {"scheduled"}
    assert any("Jam" in alert.text for alert in compute_alerts(clock=harness.now))


def test_retries_after_different_errors_are_different_failures(make_app, harness):
    def deliver(name):
        call_vendor({"slow": TimeoutError, "denied": PermissionError}[name])

    task = declare(make_app(), deliver, autoretry_for=(OSError,))
    task.delay("slow")
    task.delay("denied")
    harness.run_until_idle()
    failures = monitor.read_failure_groups(now=harness.now)
    assert sorted(each.error for each in failures) == ["PermissionError", "TimeoutError"]


@pytest.mark.parametrize("middleware", [[], [f"{__name__}.pass_through"]], ids=["plain", "wrapped"])
@pytest.mark.parametrize(
    "code", [pass_the_handled_error, pass_a_new_error, pass_an_earlier_error, leave_it_to_autoretry]
)
def test_the_last_failure_is_the_same_failure_as_those_before(
    make_app, settings, db, code, middleware
):
    settings.BACKWAVE = settings.BACKWAVE | {"MIDDLEWARE": middleware}
    options = {"autoretry_for": (TimeoutError,), "max_retries": 1}
    with Harness(raises=False) as harness:
        declare(make_app(), code, bind=True, **options).delay()
        harness.advance(hours=1)
    first, last = Outcome.objects.order_by("id")
    assert (first.error_class, first.fingerprint) == (last.error_class, last.fingerprint)
    assert f"in {code.__name__}" in first.traceback
    assert ("in <lambda>" in first.traceback) == bool(middleware)


def test_a_task_can_take_back_a_retry(make_app, harness):
    def wait_for_lock(self):
        NOTES.append(self.request.retries)
        if len(NOTES) < 4:
            self.request.retries -= 1
            raise self.retry(countdown=1)
        return "locked"

    task = declare(make_app(), wait_for_lock, bind=True, max_retries=1)
    assert (task.delay().get(), NOTES) == ("locked", [0, 0, 0, 0])


def test_a_requeue_gives_fresh_retries_to_the_last_arguments(make_app, harness):
    declare(make_app(), turn_pages, bind=True, max_retries=1).delay()
    harness.advance(hours=1)
    requeue(harness)
    harness.advance(hours=1)
    assert NOTES == [(0, 0), (1, 1), (1, 0), (2, 1)]
    errors = Outcome.objects.values_list("error_class", flat=True)
    assert list(errors) == [f"{Jam.__module__}.Jam"] * 4


def test_a_requeue_never_gives_a_negative_count_of_retries(make_app, harness):
    def take_back(self):
        NOTES.append(self.request.retries)
        self.request.retries -= 1
        raise self.retry(countdown=1) if len(NOTES) == 1 else Jam

    declare(make_app(), take_back, bind=True).delay()
    harness.advance(hours=1)
    requeue(harness)
    harness.advance(hours=1)
    assert NOTES == [0, 0, 0]


def test_only_an_attempt_that_repeats_a_message_is_redelivered(make_app, harness):
    def work(self):
        NOTES.append(self.request.delivery_info["redelivered"])
        if len(NOTES) in {1, 3}:
            raise Reject(requeue=True)
        if len(NOTES) < 6:
            raise self.retry(countdown=1)

    declare(make_app(), work, bind=True).delay().get()
    assert NOTES == [False, True, False, True, False, False]


def test_a_retry_changes_the_options_that_it_names(make_app, harness):
    app = make_app(broker_transport_options={"pool": "threads", "priorities": "high_first"})
    options = {"queue": "slow", "priority": 3, "time_limit": 9, "expires": 600}
    declare(app, retry_with, bind=True).delay(options)
    harness.run_until_idle()
    job = Job.objects.get()
    assert (job.queue, -job.priority, job.own_timeout_seconds) == ("slow", 3, 9)
    assert timedelta(minutes=9) < job.deadline - harness.now <= timedelta(minutes=10)


def test_a_retry_keeps_what_an_operator_has_changed(make_app, harness):
    task = declare(make_app(), retry_with, bind=True)
    task.apply_async([{}], queue="slow", priority=3, expires=600, time_limit=9)
    job_ids = [Job.objects.get().pk]
    default_store().move(job_ids, queue="fast", priority=50, actor=ACTOR, now=harness.now)
    Job.objects.update(deadline=None)  # as a requeue does
    harness.advance(seconds=90)
    job = Job.objects.get()
    assert (job.spent, job.queue, -job.priority) == (2, "fast", 50)
    assert (job.deadline, job.own_timeout_seconds) == (None, 9)


def test_a_retry_gets_the_limit_key_of_its_arguments(make_app, settings, harness):
    limit = Limit("page:*", 1, by=lambda page=0: page)
    settings.BACKWAVE = settings.BACKWAVE | {"JOB_OPTIONS": {"celery:*": {"limit": limit}}}
    declare(make_app(), turn_pages, bind=True).delay(page=4)
    harness.run_until_idle()
    assert Job.objects.get().limit_key == "page:5"


def test_a_retry_keeps_its_slot_unless_it_needs_another_key(make_app, settings, harness):
    calls = []

    def visit(self, name, shop, then=None):
        calls.append((name, shop))
        if not self.request.retries:
            raise self.retry(args=(name, then or shop), countdown=60 if then else 600)

    limit = Limit("shop:*", 1, by="shop", until="finished")
    settings.BACKWAVE = settings.BACKWAVE | {"JOB_OPTIONS": {"celery:*": {"limit": limit}}}
    task = declare(make_app(), visit, bind=True)
    for args in (("stays", 1), ("moves", 2, 1), ("follows", 2)):
        task.delay(*args)
    harness.advance(seconds=300)
    assert calls == [("stays", 1), ("moves", 2), ("follows", 2)]
    harness.advance(seconds=900)
    assert [name for name, shop in calls[3:] if shop == 1] == ["stays", "moves"]


def test_job_options_do_not_limit_the_retries(make_app, settings, harness):
    options = {"celery:forge.*": {"retry": {"MAX_ATTEMPTS": 1}}}
    settings.BACKWAVE = settings.BACKWAVE | {"JOB_OPTIONS": options}
    declare(make_app(), turn_pages, bind=True, acks_late=True).delay()
    harness.advance(hours=1)
    assert Job.objects.get().spent == 4


def test_a_retry_in_the_last_attempt_of_a_job_is_a_new_job(make_app, harness):
    result = declare(make_app(), turn_pages, bind=True, max_retries=None).delay()
    Job.objects.update(spent=job_type.MAX_ATTEMPTS - 1, run=job_type.MAX_ATTEMPTS - 1)
    harness.advance(seconds=90)
    assert NOTES == [(0, job_type.MAX_ATTEMPTS - 1), (1, job_type.MAX_ATTEMPTS)]
    jobs = Job.objects.filter(about=result.id).order_by("id")
    assert ([job.state for job in jobs], result.state) == (["cancelled", "scheduled"], "RETRY")


def test_a_secret_that_a_retry_replaces_stays_masked(make_app, harness, admin_client):
    def sync(self, api_token, page):
        logging.getLogger("forge").warning("sending %s", api_token)
        self.update_state(state="PROGRESS", meta={"description": f"using {api_token}"})
        token = api_token if page == 0 else "sk_live_7fD02Kx"
        raise self.retry(args=[token, page + 1], exc=Jam(f"{api_token} is refused"), countdown=60)

    install_job_log_capture()
    declare(make_app(), sync, bind=True).delay("sk_live_4eC39Hq", 0)
    harness.advance(seconds=90)
    page = admin_client.get(reverse("admin:backwave_job_change", args=[Job.objects.get().pk])).text
    assert [words for words in ("is refused", "sending ", "using ") if words not in page] == []
    assert "4eC39Hq" not in page + str(Outcome.objects.values()[:]) + str(Job.objects.values()[:])


def test_a_retry_from_on_success_runs_although_the_link_has_been_sent(make_app, harness):
    def poll(self):
        NOTES.append(self.request.retries)

    def retry_once(self, *_details):
        if not self.request.retries:
            self.retry(throw=False, countdown=60)

    app = make_app()
    task = declare(app, poll, bind=True, on_success=retry_once)
    task.apply_async(link=declare(app, note).si("link"))
    harness.advance(seconds=90)
    assert NOTES == [0, "link", 1, "link"]
