"""What a Sentry server receives from real processes with the SDK's default integrations."""

import json
from urllib.parse import urlsplit

import pytest
from cryptography.fernet import Fernet
from django.utils import timezone

import backwave_django as backwave
from backwave_django import operations
from backwave_django.models import Job
from tests.release.docs.pages import Guide
from tests.release.processes.studio.project import PREFORK
from tests.support.sentry.inbox import IS_VERSION_2, Inbox, error_name, fake_sentry_server

pytestmark = pytest.mark.long

GUIDE = Guide("operate/monitor.md")
PII_OPTIONS = {"send_default_pii": True} if IS_VERSION_2 else {}
PLAIN = "import sentry_sdk; sentry_sdk.init()"
TRACING = "import sentry_sdk; sentry_sdk.init(traces_sample_rate=1.0)"
ALL_DATA = f"import sentry_sdk; sentry_sdk.init(traces_sample_rate=1.0, **{PII_OPTIONS})"
OLD_RECIPE = "from tests.support.sentry import old_recipe; old_recipe.init()"
TASKS = "tests.release.processes.studio.jobs"
FETCH = """
from urllib.parse import quote
from urllib.request import urlopen
import backwave_django as backwave

@backwave.job("fetch", secret=["login"], retry=backwave.Retry(max_attempts=1))
def fetch(address, login):
    try:
        urlopen(f"{address}/{quote(login)}?q={quote(login)}")
    except OSError as error:
        error.close()
        raise OSError(f"no access to {error.url}")
"""


@pytest.fixture(autouse=True)
def _dsn(studio, dsn):
    studio.environ["SENTRY_DSN"] = dsn


def enqueue(studio, *names):
    studio.shell("\n".join(f"jobs.{name}.enqueue()" for name in names))


def failures(inbox):
    """Return the job type, attempt, level and error of each event about a job."""
    about_jobs = [each for each in inbox.events if "job_type" in each.get("tags", {})]
    return sorted(
        (
            tags["job_type"].removeprefix(f"{TASKS}."),
            int(tags["attempt"]),
            each["level"],
            error_name(each),
        )
        for each in about_jobs
        for tags in [each["tags"]]
    )


def test_with_default_settings_each_final_failure_is_one_event(studio, inbox):
    studio.configure(PLAIN)
    enqueue(studio, "charge", "charge_task", "late_task", "charge_apart", "crash_apart")
    enqueue(studio, "hang_apart", "grow_apart")
    studio.run_jobs(until_logged="its process was killed")
    assert failures(inbox) == [
        ("charge", 2, "error", "ConnectionError"),
        ("charge_apart", 2, "error", "ConnectionError"),
        ("charge_task", 2, "error", "ConnectionError"),
        ("crash_apart", 2, "error", "JobCrashed"),
        ("grow_apart", 1, "error", "MemoryError"),
        ("hang_apart", 1, "error", "JobTimedOut"),
        ("late_task", 1, "error", "JobTimedOut"),
    ]
    ids = {str(each) for each in Job.objects.values_list("id", flat=True)}
    assert ({each["tags"]["job_id"] for each in inbox.events}, len(inbox.events)) == (ids, 7)


def test_a_project_without_sentry_imports_nothing_of_it(studio):
    output = studio.shell(
        "import sys; from django.core.management import call_command\n"
        "jobs.charge.enqueue(), jobs.charge_task.enqueue(), tasks.flaky.delay()\n"
        "call_command('runpumps', '--drain')\n"
        "print(sorted(name for name in sys.modules if 'sentry' in name))"
    )
    assert Job.objects.filter(state="dead_lettered").count() == 3
    # These two only find out whether the project has imported the SDK.
    hooks = ["backwave_django.pumps.integrations.sentry", "backwave_django.store.endings.sentry"]
    assert str(hooks) in output


def test_jobs_in_a_web_process_have_the_tags_of_the_project_but_not_of_a_request(studio, inbox):
    studio.configure(PLAIN, "sentry_sdk.set_tag('region', 'eu')")
    studio.shell(
        "import sentry_sdk; from backwave_django.web import with_pumps\n"
        "application = with_pumps(lambda *_: [])\n"
        "with sentry_sdk.isolation_scope():\n"
        "    sentry_sdk.set_tag('customer', 'maria')\n"
        "    application({}, None)\n"
        "jobs.charge.enqueue().wait(60)"
    )
    (event,) = inbox.events
    assert (event["tags"]["region"], "customer" in event["tags"]) == ("eu", False)


@pytest.mark.database("postgresql", "mysql")  # On SQLite, an atomic job allows only one pump.
def test_a_job_that_is_lost_with_its_pump_is_one_event(studio, inbox, is_on_pool):
    studio.configure(PLAIN)
    enqueue(studio, "crash_once")
    studio.run_jobs("--processes", "2")
    error = "JobCrashed" if is_on_pool else "JobInterrupted"
    assert failures(inbox) == [("crash_once", 1, "error", error)]


def test_a_crash_in_an_on_commit_callback_is_one_event(studio, inbox):
    studio.configure(PLAIN)
    enqueue(studio, "crash_after_commit")
    studio.run_jobs(until_logged="may not have finished")
    assert failures(inbox) == [("crash_after_commit", 1, "error", "JobCrashed")]
    assert (len(inbox.events), Job.objects.get().state) == (1, "succeeded")


def test_the_settings_of_the_guide_report_each_attempt(studio, inbox):
    studio.configure(GUIDE.block("sentry_sdk.init"), GUIDE.block("REPORT_RETRIES"))
    enqueue(studio, "charge_task", "crash_apart")
    studio.run_jobs("--drain")
    assert failures(inbox) == [
        ("charge_task", 1, "warning", "ConnectionError"),
        ("charge_task", 2, "error", "ConnectionError"),
        ("crash_apart", 1, "warning", "JobCrashed"),
        ("crash_apart", 2, "error", "JobCrashed"),
    ]


def test_a_project_with_the_old_recipe_gets_each_failure_once(studio, inbox):
    studio.configure(OLD_RECIPE)
    enqueue(studio, "charge", "charge_task", "late_task", "crash_apart", "hang_apart")
    studio.run_jobs(until_logged="its process was killed")
    assert [each[:3] for each in failures(inbox)] == [
        ("charge", 1, "warning"),
        ("charge", 2, "error"),
        ("charge_task", 1, "warning"),
        ("charge_task", 2, "error"),
        ("crash_apart", 1, "warning"),
        ("crash_apart", 2, "error"),
        ("hang_apart", 1, "error"),
        ("late_task", 1, "error"),
    ]
    assert len(inbox.events) == 8


def test_attempts_and_their_queries_are_in_the_trace_of_their_enqueue(studio, inbox):
    studio.configure(TRACING)
    studio.shell(
        "from tests.support.sentry.inbox import request_span\n"
        "for name in ('charge', 'charge_task', 'charge_apart', 'crash_apart'):\n"
        "    with request_span(name):\n"
        "        getattr(jobs, name).enqueue()"
    )
    before = len(inbox.spans())
    log = studio.run_jobs("--drain")
    requests = {each.name: each for each in inbox.spans("http.server")}
    assert len({each.trace_id for each in requests.values()}) == 4
    queries = [each for each in inbox.spans("db") if "auth_group" in each.name]
    for name, request in requests.items():
        attempts = [
            each for each in inbox.spans("queue.process") if inbox.is_descendant(each, request)
        ]
        assert [each.name.removeprefix(f"{TASKS}.") for each in attempts] == [name] * 2
        counts = [sum(inbox.is_descendant(query, each) for query in queries) for each in attempts]
        assert counts == [name != "crash_apart"] * 2
    for event in inbox.events:
        name = event["transaction"].removeprefix(f"{TASKS}.")
        assert event["contexts"]["trace"]["trace_id"] == requests[name].trace_id
    # The pump's own queries are no traces, and start no thread that would prevent a fork.
    traces = {each.trace_id for each in requests.values()}
    assert len(inbox.events) == 4
    assert sum(each.trace_id not in traces for each in inbox.spans()) <= before
    assert "imports the project again" not in log


@pytest.mark.parametrize("init", [PLAIN, OLD_RECIPE], ids=["plain", "old recipe"])
@pytest.mark.not_on_pool("uses Celery's prefork pool")
def test_a_celery_task_is_reported_once_and_not_for_an_error_in_throws(studio, inbox, init):
    studio.configure(PREFORK, init)
    studio.shell("tasks.flaky.delay(); tasks.expected.delay()")
    studio.run_jobs()
    assert [error_name(each) for each in inbox.events] == ["ConnectionError"]
    assert inbox.events[0]["exception"]["values"][-1]["mechanism"]["type"] == "celery"


@pytest.mark.not_on_pool("uses Celery's prefork pool")
def test_the_arguments_that_sentrys_celery_integration_adds_are_masked(studio, inbox):
    studio.configure(PREFORK, ALL_DATA)
    studio.shell("tasks.log_in.delay(user='ann', password='hunter' + '2')")
    studio.run_jobs()
    (event,) = inbox.events
    assert event["extra"]["celery-job"]["kwargs"] == {"user": "ann", "password": "********"}
    assert "hunter2" not in json.dumps(inbox.items)


def test_a_secret_in_a_url_is_in_none_of_the_sdks_http_spans(studio, inbox, tmp_path):
    (tmp_path / "fetcher").mkdir()
    (tmp_path / "fetcher/jobs.py").write_text(FETCH)
    keys = f"BACKWAVE['SECRET_KEYS'] = [{Fernet.generate_key()!r}]"
    studio.configure(ALL_DATA, keys, "INSTALLED_APPS += ['fetcher']")
    with fake_sentry_server(Inbox()) as other_dsn:  # It refuses a GET.
        address = (
            f"http://localhost:{urlsplit(other_dsn).port}"  # The SDK skips the host of its DSN.
        )
        studio.shell(
            "from django.core.management import call_command; from fetcher.jobs import fetch\n"
            f"fetch.enqueue('{address}', '2retnuh=/+2retnuh'[::-1])\n"
            "call_command('runpumps', '--drain')"
        )
    assert [error_name(each) for each in inbox.events] == ["OSError"]
    # If a DSN has a port, version 2 also traces its own request that sends the event.
    (span,) = [each for each in inbox.spans("http.client") if "/envelope/" not in each.name]
    assert "********" in str(span)
    assert "hunter2" not in json.dumps(inbox.items)


def test_beat_schedule_sends_check_ins_with_monitor_beat_tasks(studio, inbox):
    studio.configure(
        "import sentry_sdk",
        "from sentry_sdk.integrations.celery import CeleryIntegration",
        "sentry_sdk.init(integrations=[CeleryIntegration(monitor_beat_tasks=True)])",
        'CELERY_BEAT_SCHEDULE = {"hourly": {"task": "traced", "schedule": 3600}}',
    )
    studio.manage("migrate")
    operations.trigger_schedule("hourly", actor=backwave.Actor(name="maria"), now=timezone.now())
    studio.run_jobs("--drain")
    opened, closed = inbox.check_ins
    assert (opened["status"], closed["status"]) == ("in_progress", "ok")
    assert (opened["monitor_slug"], opened["check_in_id"]) == ("hourly", closed["check_in_id"])
