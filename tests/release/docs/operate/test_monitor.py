import re
from datetime import timedelta

import pytest
from django.core import mail

import backwave_django as backwave
from backwave_django.models import Notice
from backwave_django.monitor.health.stall_thresholds import get_queue_max_wait
from tests.release.docs.pages import Guide, assert_shows, manage
from tests.support.paths import ROOT

GUIDE = Guide("operate/monitor.md")


@pytest.fixture
def urls(project, settings, monkeypatch):
    monkeypatch.setenv("METRICS_TOKEN", "open sesame")
    project.run(GUIDE.block("views.health"))
    settings.ROOT_URLCONF = project.run(GUIDE.block("views.metrics"))
    settings.BACKWAVE = {}


@pytest.fixture
def charge(project):
    return backwave.job("orders.charge")(lambda: None)


def test_health_fails_once_jobs_wait_for_a_pump(urls, charge, client, db):
    answer = client.get("/backwave/health")
    assert (answer.status_code, answer.text) == (200, "ok\n")
    for _ in range(3):
        charge.enqueue()
    answer = client.get("/backwave/health")
    assert (answer.status_code, answer.text) == (503, "unserved\n")
    status = GUIDE.command("backwave_status  #")
    assert_shows(status.shown, manage(status, exits=2))


def test_max_wait_is_set_for_each_queue(project, settings):
    settings.BACKWAVE = project.run(GUIDE.block("MAX_WAIT")).BACKWAVE
    assert (get_queue_max_wait("mail"), get_queue_max_wait("other")) == (
        timedelta(minutes=5),
        timedelta(minutes=15),
    )


def test_health_fails_without_workers_that_may_not_be_absent(urls, project, settings, client, db):
    settings.BACKWAVE = project.run(GUIDE.block("WORKERS_MAY_BE_ABSENT")).BACKWAVE
    assert client.get("/backwave/health").text == "stopped\n"


def notify_for_three_minutes(charge, harness):
    """Return the number of mails after each check."""
    charge.enqueue()
    counts = []
    for _ in range(3):
        manage(GUIDE.command("--notify"), exits=2)
        counts.append(len(mail.outbox))
        Notice.objects.filter(cause="").update(next_check_at=harness.now)
    return counts


def test_admins_hear_once_of_a_problem_that_two_checks_saw(project, settings, charge, harness):
    settings.BACKWAVE = project.run(GUIDE.block('"admins"')).BACKWAVE
    settings.ADMINS = ["ada@example.com"]
    assert notify_for_three_minutes(charge, harness) == [0, 1, 1]
    assert mail.outbox[0].to == ["ada@example.com"]
    assert "Start a pump" in mail.outbox[0].body


def test_function_gets_the_alerts(project, settings, charge, harness):
    project.run(GUIDE.block("def page"))
    settings.BACKWAVE = {"ALERTS": "shop.alerts.page"}
    assert notify_for_three_minutes(charge, harness) == [0, 1, 1]
    assert (mail.outbox[0].subject, mail.outbox[0].to) == ("unserved", ["pager@example.com"])


def test_metrics_need_the_token_and_are_those_of_the_table(urls, client, db):
    assert client.get("/backwave/metrics").status_code == 401
    text = client.get("/backwave/metrics", headers={"Authorization": "Bearer open sesame"}).text
    reference = (ROOT / "docs/reference/health.md").read_text()
    listed = re.findall(r"(?m)^\| `(backwave_\w+?)(?:_total)?[{`]", reference)
    assert sorted(re.findall(r"# TYPE (\w+)", text)) == sorted(listed)
