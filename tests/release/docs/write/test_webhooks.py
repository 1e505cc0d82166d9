import asyncio
import io
import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from decimal import Decimal
from types import SimpleNamespace

import environ
import pytest
from django.core.management import call_command
from django.db import connection, transaction
from django.db.models.signals import post_save
from django.http import Http404
from django.test.utils import isolate_apps
from standardwebhooks import Webhook

import backwave_django as backwave
from backwave_django import monitor
from backwave_django.jobs.declare.registry import registry
from backwave_django.models import Job, Limit, Outcome
from backwave_django.monitor.failures import read_failure_groups
from backwave_django.monitor.health.incidents import find_problems
from backwave_django.testing import Harness
from tests.release.docs.pages import Guide
from tests.support.factories import PumpFactory
from tests.support.recipes import Server
from tests.support.waiting import PATIENCE_SECONDS

GUIDE = Guide("write/webhooks.md")
PRODUCTION = Guide("operate/production.md")
SETTINGS_OF_THE_TEST_RUN = ("DATABASES", "INSTALLED_APPS", "ROOT_URLCONF", "EMAIL_", "MAILERS")


@pytest.fixture
def server(monkeypatch):
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    with Server() as opened:
        yield opened


@pytest.fixture
def production(project, settings, monkeypatch, configure_logging):
    """The manual's production settings, with the test run's own database, apps and mail outbox."""
    with monkeypatch.context() as patch:
        patch.setattr(environ.Env, "ENVIRON", {})
        environ.Env.read_env(io.StringIO(PRODUCTION.block("SECRET_KEY", "ini")))
        recommended = project.run(PRODUCTION.block("import environ"))
    for name, value in vars(recommended).items():
        if name.isupper() and not name.startswith(SETTINGS_OF_THE_TEST_RUN):
            setattr(settings, name, value)
    for name in ("CONN_MAX_AGE", "CONN_HEALTH_CHECKS"):
        monkeypatch.setitem(connection.settings_dict, name, recommended.DATABASES["default"][name])
    with configure_logging(recommended.LOGGING):
        yield recommended


@pytest.fixture
def site(project, settings, transactional_db, server, production):
    """The guide's code, with one endpoint on ``server``."""
    settings.BACKWAVE = project.run(GUIDE.block("POOL_SIZE"), BACKWAVE=production.BACKWAVE).BACKWAVE
    project.module("webhooks")
    with isolate_apps("webhooks"):
        model = project.run(GUIDE.block("class Endpoint")).Endpoint
    sending = project.run(GUIDE.block("def send"))
    project.run(GUIDE.block("def publish"))
    with connection.schema_editor() as editor:
        editor.create_model(model)
    site = SimpleNamespace(
        jobs=project.run(GUIDE.block("def switch_endpoint")),
        log=project.run(GUIDE.block("def resend")),
        endpoint=model.objects.create(customer_id=1, url=f"{server.url}/T0KEN"),
        model=model,
    )

    @backwave.job("webhooks.close")
    async def close_client():
        await sending.client.aclose()

    site.close_client = close_client
    yield site
    with connection.schema_editor() as editor:
        editor.delete_model(model)


@pytest.fixture
def harness(site):
    with Harness() as opened:
        yield opened
        site.close_client.enqueue().wait(5)


def publish(site, count):
    for n in range(count):
        site.jobs.publish(1, {"n": n})


def received(server):
    return [request.body["data"]["n"] for request in server.requests]


def states():
    return [*Job.objects.filter(queue="webhooks").order_by("pk").values_list("state", flat=True)]


def test_dead_endpoint_is_switched_off_after_three_days_and_loses_nothing(site, server, harness):
    server.answer = lambda _: 500
    publish(site, 3)
    harness.advance(days=8)
    attempts = site.log.delivery_log(site.endpoint)[-1]["attempts"]
    assert (attempts[-1][0] - attempts[0][0]) // timedelta(hours=1) == 72
    harness.assert_ran(site.jobs.tell_customer)
    server.requests.clear()
    server.answer = lambda _: 503 if len(server.requests) == 1 else 200
    assert harness.advance(hours=2) == 0
    site.jobs.switch_endpoint(site.endpoint.pk, on=True, actor="maria")
    harness.advance(minutes=1)
    assert received(server) == [0, 0, 1, 2]
    assert site.model.objects.get().failures == 0


def test_time_while_an_operator_has_it_off_does_not_count(site, server, harness):
    server.answer = lambda _: 503 if len(server.requests) <= 2 else 200
    publish(site, 2)
    harness.run_until_idle()
    site.jobs.switch_endpoint(site.endpoint.pk, on=False, actor="maria")
    harness.advance(days=4)
    site.jobs.switch_endpoint(site.endpoint.pk, on=True, actor="maria")
    harness.advance(minutes=1)
    assert received(server) == [0, 0, 0, 1]


@pytest.mark.parametrize("hours_down", [0, 3])
def test_endpoint_that_rejects_everything_for_an_hour_loses_nothing(
    site, server, harness, hours_down
):
    publish(site, 3)
    for status, hours in ((503, hours_down), (400, 1), (200, 2)):
        server.answer = lambda _, status=status: status
        harness.advance(hours=hours)
    assert states() == ["succeeded"] * 3


def test_event_that_is_always_rejected_is_cancelled(site, server, harness):
    server.answer = lambda request: 422 if request.body["data"]["n"] == 1 else 200
    publish(site, 3)
    harness.advance(hours=2)
    assert received(server).count(1) == 10
    assert states() == ["succeeded", "cancelled", "succeeded"]


def test_publish_encodes_a_price_and_refuses_what_json_cannot_hold(site, server, harness):
    site.jobs.publish(1, {"n": Decimal("9.50")})
    harness.run_until_idle()
    assert received(server) == ["9.50"]
    for value in (b"bytes", float("nan")):
        with pytest.raises((TypeError, ValueError), match="not JSON"):
            site.jobs.publish(1, {"n": value})


def test_jobs_of_an_endpoint_that_is_deleted_while_off_are_cancelled(site, harness):
    site.jobs.switch_endpoint(site.endpoint.pk, on=False, actor="maria")
    publish(site, 3)
    harness.run_until_idle()
    site.model.objects.all().delete()
    harness.run_until_idle()
    assert states() == ["cancelled"] * 3
    assert not Limit.objects.filter(key__startswith="webhook", limit=0).exists()


@pytest.mark.parametrize(("size", "connections"), [(2, 1), (1_000_000, 5)])
def test_connection_is_reused_unless_the_response_is_huge(site, server, harness, size, connections):
    server.answer, server.content = (lambda _: 200), b"x" * size
    publish(site, 5)
    harness.run_until_idle()
    assert states() == ["succeeded"] * 5
    assert len({request.port for request in server.requests}) == connections


def test_reference_library_accepts_the_signature(site, server, harness):
    site.jobs.publish(1, {"n": "Zoë"})
    harness.run_until_idle()
    (request,) = server.requests
    event = Webhook(site.endpoint.secret).verify(request.content, request.headers)
    assert event == {"id": request.headers["webhook-id"], "data": {"n": "Zoë"}}


def test_only_its_own_endpoint_can_resend_a_delivery(site, server, harness):
    publish(site, 2)
    harness.run_until_idle()
    newer, older = site.log.delivery_log(site.endpoint)
    assert site.log.delivery_log(site.endpoint, after=newer["id"]) == [older]
    with pytest.raises(Http404):
        site.log.resend(SimpleNamespace(pk=99), older["id"])
    site.log.resend(site.endpoint, older["id"])
    harness.run_until_idle()
    first, _, copy = server.requests
    assert copy.content == first.content


def test_resend_keeps_its_meaning_after_a_change_of_version(site, server, harness, project):
    site.jobs.publish(1, {"n": 5})
    harness.run_until_idle()
    del registry._by_name[site.jobs.deliver.wire_name]
    project.run(GUIDE.block("def publish").replace("queue=", "version=2, queue="))
    project.run(GUIDE.block("def resend"))

    @site.jobs.deliver.upcast(from_version=1)
    def to_cents(arguments):
        arguments["event"]["data"]["n"] *= 100
        return arguments

    site.log.resend(site.endpoint, Job.objects.get().pk)
    harness.run_until_idle()
    assert received(server) == [5, 500]


@pytest.mark.parametrize(
    ("header", "attempts"),
    [("1", 4), ("soon", 4), ("100", 2), ("9" * 999, 1)],
    ids=lambda value: str(value)[:4],
)
def test_retry_after_can_only_lengthen_the_delay(site, server, harness, header, attempts):
    server.answer, server.headers = (lambda _: 503), {"Retry-After": header}
    publish(site, 1)
    assert harness.advance(minutes=2) == attempts


@pytest.mark.parametrize("fault", ["status", "disconnect", "timeout"])
def test_outages_of_customers_alert_nobody(site, server, harness, fault, monkeypatch):
    def answer(_request):
        if fault == "timeout":
            server.closing.wait()
        elif fault == "disconnect":
            raise ConnectionResetError
        return 503

    if fault == "timeout":
        monkeypatch.setattr(asyncio, "timeout", lambda _, real=asyncio.timeout: real(0.02))
    server.answer = answer
    site.model.objects.create(customer_id=1, url=server.url)
    publish(site, 1)
    harness.advance(minutes=20)
    assert states() == ["scheduled"] * 2
    now = monitor.database_clock()
    # In production, the absence of workers is an alert.
    for group in ("default", "webhooks"):
        PumpFactory.create(group=group, queues=[group], started_at=now, seen_at=now)
    problems = find_problems(clock=now).problems
    assert [problem.alert.code for problem in problems] == []
    # A harness records no statistics, from which a worker would report failing jobs as no_success.
    assert read_failure_groups(now=now) == []


def test_cookies_are_not_passed_on_to_another_customer_on_the_same_host(site, server, harness):
    server.headers = {"Set-Cookie": "session=first"}
    site.model.objects.create(customer_id=2, url=f"{server.url}/other")
    for customer_id in (1, 2):
        site.jobs.publish(customer_id, {"n": 0})
        harness.run_until_idle()
    assert [request.headers.get("Cookie") for request in server.requests] == [None, None]


@pytest.mark.parametrize("page", ["production", "log-what-jobs-do"])
def test_recommended_logging_shows_no_token(
    site, server, project, *, configure_logging, page, capsys
):
    block = Guide(f"operate/{page}.md").block("JobFilter")
    server.headers = {"Connection": "close"}  # The worker's event loop ends before the client.
    publish(site, 1)
    with configure_logging(
        project.run(block[block.index("LOGGING = ") :].split("\n\n")[0]).LOGGING
    ):
        call_command("runpumps", "--drain", "--group=webhooks")
    console, stored = capsys.readouterr().err, Outcome.objects.get().log
    assert "T0KEN" not in console + stored
    assert "succeeded: attempt 1" in console
    assert "HTTP 204" in stored


@pytest.mark.database("postgresql")
def test_publishing_on_commit_from_a_signal_does_not_deadlock(site):
    def on_save(instance, **_):
        transaction.on_commit(lambda: site.jobs.publish(instance.customer_id, {"n": 0}))

    def save(first, second):
        try:
            with transaction.atomic():
                first.save()
                halfway.wait(PATIENCE_SECONDS)
                second.save()
        finally:
            connection.close()

    rows = [site.model.objects.create(customer_id=n, url=site.endpoint.url) for n in (2, 3, 3, 2)]
    halfway = threading.Barrier(2)
    post_save.connect(on_save, sender=site.model)
    with ThreadPoolExecutor() as pool:
        list(pool.map(save, rows[:2], rows[2:]))
    assert len(states()) == 8
