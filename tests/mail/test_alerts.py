"""``BACKWAVE["ALERTS"]``: people hear of each problem once."""

import logging
import socket
import threading
from contextlib import suppress
from datetime import timedelta
from io import StringIO

import pytest
from asgiref.sync import sync_to_async
from django.core.handlers.wsgi import WSGIHandler
from django.core.mail import send_mail
from django.core.mail.backends.smtp import EmailBackend as SMTPBackend
from django.core.management import CommandError, call_command
from django.core.signals import request_finished
from django.db import DatabaseError, OperationalError, connections, transaction
from django.utils import timezone
from django.utils.log import AdminEmailHandler

import backwave_django as backwave
from backwave_django import alerting
from backwave_django.alerting import delivery
from backwave_django.alerting.delivery import DeliveryFailed
from backwave_django.checks.mail import check_alert_recipients
from backwave_django.checks.settings import check_dotted_paths_importable
from backwave_django.models import FailureGroup, Job, Notice
from backwave_django.monitor.database import DATABASE_UNAVAILABLE_ERRORS
from backwave_django.monitor.health.doctor import run_diagnostics
from backwave_django.store import notices
from backwave_django.testing import Harness
from tests.support.factories import PumpFactory
from tests.support.pumps.running import RunningNode
from tests.support.waiting import until

reports = []
before_report = []
idle = backwave.job("alerts.idle")(lambda: None)


def give_up():
    raise backwave.GiveUp("no")


broken = [backwave.job(f"alerts.broken{number}")(give_up) for number in range(7)]


async def page(alerts):
    reports.append(alerts)


def report(alerts):
    if before_report:
        before_report.pop()()
    reports.append(alerts)


@pytest.fixture(autouse=True)
def set_alerts(settings):
    def change(recipient):
        settings.BACKWAVE = {**settings.BACKWAVE, "ALERTS": recipient}

    reports.clear()
    change(f"{__name__}.report")
    return change


@pytest.fixture
def harness(db):
    with Harness(raises=False, virtual_now=True) as opened:
        yield opened


@pytest.fixture
def checks(harness):
    """Check each minute, while no job runs. Return the codes of each report so far."""

    def check_and_send_alerts(times=1):
        for _ in range(times):
            harness._clock.move_to(harness.now + timedelta(minutes=1))
            alerting.check_and_send_alerts()
        return [[alert.code for alert in each] for each in reports]

    return check_and_send_alerts


def test_problem_is_reported_at_its_second_check_and_once_while_it_grows(checks):
    assert checks(3) == []  # No pump is running, but nothing is due.
    idle.enqueue()
    assert checks() == []
    assert checks() == [["unserved"]]
    idle.enqueue()
    assert checks(30) == [["unserved"]]
    assert isinstance(reports[0][0], backwave.Alert)


def test_short_deploys_send_nothing(checks, harness):
    for _ in range(3):
        idle.enqueue()
        checks()
        harness.run_until_idle()
        assert checks() == []


@pytest.mark.parametrize(("minutes", "number"), [(10, 1), (16, 2)])
def test_problem_is_new_after_a_quarter_of_an_hour_without_it(checks, harness, minutes, number):
    idle.enqueue()
    checks(2)
    harness.run_until_idle()
    checks(minutes)
    idle.enqueue()
    assert len(checks(2)) == number


def test_no_failure_and_no_queue_is_left_out(checks, harness, set_alerts):
    set_alerts(f"{__name__}.page")
    for job_type in broken:
        job_type.enqueue()
    harness.run_until_idle()
    for number in range(5):
        idle.options(queue=f"q{number}").enqueue()
    assert checks(2) == [["unserved"] * 5 + ["failing"] * 7]


def test_failure_is_silent_when_acknowledged_until_it_leaves_new_dead_letters(checks, harness):
    broken[0].enqueue(), broken[1].enqueue()
    harness.run_until_idle()
    FailureGroup.objects.filter(wire_name="alerts.broken1").update(acknowledged_at=harness.now)
    assert checks(3) == [["failing"]]
    FailureGroup.objects.update(back_at=harness.now)
    assert checks(3) == [["failing"]]
    broken[1].enqueue()
    harness.run_until_idle()
    assert checks(3) == [["failing"], ["failing"]]


def test_later_dead_letters_are_reported_but_at_most_once_an_hour(checks, harness):
    def fail():
        harness._clock.move_to(harness.now + timedelta(seconds=1))
        broken[0].enqueue()
        harness.run_until_idle()

    fail()
    assert len(checks(10)) == 1
    fail()
    assert [len(checks(minutes)) for minutes in (51, 1, 70)] == [1, 2, 2]
    assert "2 jobs were dead-lettered" in reports[-1][0].text
    fail()
    assert len(checks()) == 3


def test_lost_pumps_of_one_group_are_one_problem(checks, harness):
    for _ in range(2):
        last = harness.now - timedelta(minutes=5)
        PumpFactory(group="default", started_at=harness.now - timedelta(hours=1), seen_at=last)
        assert checks(3) == [["gone"]]


def test_failed_delivery_is_repeated_at_the_next_check(checks):
    idle.enqueue()
    checks()
    before_report.append(give_up)
    with pytest.raises(DeliveryFailed, match="GiveUp"):
        checks()
    assert checks(3) == [["unserved"]]


@pytest.mark.parametrize("is_solved", [False, True])
def test_doctor_reports_a_failed_delivery_while_the_alert_is_waiting(checks, harness, is_solved):
    def doctor_alert_codes():
        return [alert.code for alert in run_diagnostics(node_clock=harness.now)]

    idle.enqueue()
    checks()
    assert "undelivered" not in doctor_alert_codes()
    for _ in range(3):
        before_report.append(give_up)
        with pytest.raises(DeliveryFailed, match="GiveUp"):
            checks()
        assert "undelivered" in doctor_alert_codes()
    if is_solved:
        harness.run_until_idle()
    assert checks() == [["unserved"]]
    assert "undelivered" not in doctor_alert_codes()


def test_second_checker_waits_for_a_slow_check(checks, harness):
    idle.enqueue()
    with notices.try_acquire_alert_check(late=timedelta(0), now=harness.now):
        assert checks(4) == []
    assert checks(2) == [["unserved"]]


@pytest.fixture
def hang(monkeypatch):
    """Return a function that makes the next deliveries hang, until the event that it returns."""
    release = threading.Event()

    def hang_calls(count):
        monkeypatch.setattr(delivery, "DELIVERY_TIMEOUT", timedelta(seconds=0.05))
        before_report.extend([release.wait] * count)
        return release

    yield hang_calls
    release.set()
    join_checkers()
    before_report.clear()


def test_hung_function_shows_as_undelivered_until_it_returns(transactional_db, hang, monkeypatch):
    def alert_codes():
        return [alert["code"] for alert in backwave.status()["alerts"]]

    monkeypatch.setattr(notices, "ALERT_CHECK_INTERVAL", timedelta(0))
    idle.enqueue()
    alerting.check_and_send_alerts()
    release = hang(3)
    for reason in ["no response"] * 3 + ["3 earlier deliveries have not returned"]:
        with pytest.raises(DeliveryFailed, match=reason):
            alerting.check_and_send_alerts()
        assert alert_codes() == ["unserved", "undelivered"]
    release.set()
    join_checkers()
    alerting.check_and_send_alerts()
    assert (alert_codes(), len(reports)) == (["unserved"], 3)


def test_function_without_a_signature_is_called(checks, set_alerts):
    set_alerts("builtins.max")
    idle.enqueue()
    checks(2)
    state = notices.read_alert_state()
    assert (len(state.incidents), state.outbox) == (1, ())


def test_damaged_state_does_not_stop_the_alerts(checks):
    checks()
    Notice.objects.update(state='{"outbox": 7')
    idle.enqueue()
    assert checks(3) == [["unserved"]]


def test_one_of_several_checkers_is_elected(transactional_db):
    now, start, elected = timezone.now(), threading.Barrier(4), []

    def compete():
        start.wait()
        with notices.try_acquire_alert_check(late=timedelta(0), now=now) as is_elected:
            elected.append(is_elected)
        connections.close_all()

    threads = [threading.Thread(target=compete) for _ in range(4)]
    [thread.start() for thread in threads]
    [thread.join() for thread in threads]
    assert sorted(elected) == [False, False, False, True]


def test_cron_mails_the_admins_without_a_job(harness, set_alerts, smtp, settings):
    set_alerts("Admins ")
    settings.ADMINS = ["ops@example.com"]
    idle.enqueue()
    for _ in range(3):
        harness._clock.move_to(harness.now + timedelta(minutes=30))
        with suppress(SystemExit):
            call_command("backwave_status", "--notify", stdout=StringIO())
    (received,) = smtp.accepted
    assert received["Subject"] == "[Django] Background jobs: 1 new problem"
    assert "1 job is due in queue default, but no pump serves it." in received.get_content()
    assert Job.objects.count() == 1


def test_silent_mail_server_does_not_hold_up_the_checks(checks, set_alerts, settings, monkeypatch):
    set_alerts("admins")
    settings.ADMINS = ["ops@example.com"]
    monkeypatch.setattr("backwave_django.mail.smtp.TIMEOUT_SECONDS", 0.05)
    backend = "django.core.mail.backends.smtp.EmailBackend"
    idle.enqueue()
    with socket.create_server(("127.0.0.1", 0)) as server:
        host, port = server.getsockname()
        options = {"host": host, "port": port}
        settings.MAILERS = {"default": {"BACKEND": backend, "OPTIONS": options}}
        with pytest.raises(DeliveryFailed, match="timed out"):
            checks(2)


class QuietBackend(SMTPBackend):
    """Hides the errors of the server at ``address``."""

    address = None

    def open(self):
        self.fail_silently, (self.host, self.port) = True, self.address
        return super().open()


def test_alert_stays_in_the_outbox_if_the_backend_fails_silently(checks, set_alerts, settings):
    set_alerts("admins")
    settings.ADMINS = ["ops@example.com"]
    backend = f"{__name__}.QuietBackend"
    settings.MAILERS = {"default": {"BACKEND": backend, "OPTIONS": {"host": "127.0.0.1"}}}
    idle.enqueue()
    with socket.socket() as not_listening:
        not_listening.bind(("127.0.0.1", 0))
        QuietBackend.address = not_listening.getsockname()
        with pytest.raises(DeliveryFailed, match="sent nothing"):
            checks(2)
    assert len(notices.read_alert_state().outbox) == 1


def mail_somebody(alerts):
    send_mail("Jobs", alerts[0].text, "shop@example.com", ["ops@example.com"])


async def mail_somebody_later(alerts):
    await sync_to_async(mail_somebody)(alerts)


def return_awaitable(alerts):
    return mail_somebody_later(alerts)


@pytest.mark.parametrize("function", ["mail_somebody", "mail_somebody_later", "return_awaitable"])
def test_mail_of_a_function_does_not_wait_in_the_queue(checks, set_alerts, smtp, function):
    set_alerts(f"{__name__}.{function}")
    idle.enqueue()
    checks(2)
    (received,) = smtp.accepted
    assert "no pump serves it" in received.get_content()
    assert Job.objects.count() == 1


def run_checks_of_workers(workers, harness, *, minutes, is_down):
    for _ in range(minutes):
        harness._clock.move_to(harness.now + timedelta(minutes=1))
        for worker in workers:
            with transaction.atomic():
                if is_down:
                    connections["default"].cursor().execute("DROP TABLE backwave_notice")
                with suppress(DatabaseError, DeliveryFailed):
                    worker.check_and_send_alerts()
                transaction.set_rollback(is_down)


@pytest.mark.database("postgresql", "sqlite")
def test_each_outage_of_the_database_is_reported_once(checks, harness):
    workers = [alerting._OutageAwareAlertChecker()]
    for quiet_minutes, number in ((0, 1), (2, 1), (16, 2)):
        run_checks_of_workers(workers, harness, minutes=quiet_minutes, is_down=False)
        run_checks_of_workers(workers, harness, minutes=4, is_down=True)
        assert checks(0) == [["database"]] * number


@pytest.mark.database("postgresql", "sqlite")
def test_undelivered_outage_is_shown_and_delivered_once_the_database_is_back(checks, harness):
    workers = [alerting._OutageAwareAlertChecker() for _ in range(3)]
    before_report.extend([give_up] * 100)
    run_checks_of_workers(workers, harness, minutes=3, is_down=True)
    run_checks_of_workers(workers, harness, minutes=1, is_down=False)
    before_report.clear()
    assert "undelivered" in [alert.code for alert in run_diagnostics(node_clock=harness.now)]
    assert checks(3) == [["database"]]


@pytest.mark.parametrize("use_tz", [True, False])
def test_outage_is_reported_without_any_query(db, settings, use_tz):
    def refuse(*_arguments):
        raise OperationalError("connection refused")

    settings.USE_TZ = use_tz
    worker = alerting._OutageAwareAlertChecker()
    for _ in range(3):
        with connections["default"].execute_wrapper(refuse), suppress(*DATABASE_UNAVAILABLE_ERRORS):
            worker.check_and_send_alerts()
    assert [[alert.code for alert in each] for each in reports] == [["database"]]


def join_checkers():
    for thread in threading.enumerate():
        if thread.name.startswith("backwave-alert"):
            thread.join()


def test_process_with_pumps_checks(transactional_db, monkeypatch):
    monkeypatch.setattr(alerting, "ALERT_POLL_SECONDS", 0.05)
    monkeypatch.setattr(notices, "ALERT_CHECK_INTERVAL", timedelta(0))
    broken[0].enqueue()
    with RunningNode():
        until(lambda: any(alert.code == "failing" for each in reports for alert in each))
    join_checkers()


def test_workers_mail_the_admins_by_default(transactional_db, monkeypatch, settings, mailoutbox):
    monkeypatch.setattr(alerting, "ALERT_POLL_SECONDS", 0.05)
    monkeypatch.setattr(notices, "ALERT_CHECK_INTERVAL", timedelta(0))
    settings.ADMINS = ["ops@example.com"]
    settings.BACKWAVE = {}
    broken[0].enqueue()
    with RunningNode():
        until(lambda: mailoutbox)
    join_checkers()
    assert mailoutbox[0].to == ["ops@example.com"]
    assert "alerts.broken0" in mailoutbox[0].subject
    assert not request_finished.disconnect(dispatch_uid="backwave.alerts")


@pytest.fixture
def only_admins(settings):
    settings.ADMINS = ["ops@example.com"]
    settings.BACKWAVE = {}


def test_status_command_notifies_the_admins_by_default(only_admins, transactional_db, mailoutbox):
    idle.enqueue()
    for _ in range(2):
        Notice.objects.update(next_check_at=None)
        with suppress(SystemExit):
            call_command("backwave_status", "--notify", stdout=StringIO())
    assert [message.to for message in mailoutbox] == [["ops@example.com"]]


@pytest.mark.usefixtures("only_admins")
@pytest.mark.parametrize("logger", ["django", "backwave", ""])
def test_alerts_take_the_same_way_as_djangos_error_emails(
    checks, settings, monkeypatch, capsys, logger
):
    console = "django.core.mail.backends.console.EmailBackend"
    default = {"BACKEND": "django.core.mail.backends.locmem.EmailBackend"}
    settings.MAILERS = {"default": default, "ops": {"BACKEND": console}}
    handler = AdminEmailHandler(using="ops")
    monkeypatch.setattr(logging.getLogger("django"), "propagate", True)
    monkeypatch.setattr(logging.getLogger(logger), "handlers", [AdminEmailHandler(), handler])
    idle.enqueue()
    checks(2)
    assert "To: ops@example.com" in capsys.readouterr().out


def test_refused_mail_to_the_default_recipients_shows_as_undelivered(checks, only_admins, settings):
    with socket.socket() as closed:  # It is bound, but does not listen.
        closed.bind(("127.0.0.1", 0))
        options = {"host": "127.0.0.1", "port": closed.getsockname()[1]}
        smtp = "django.core.mail.backends.smtp.EmailBackend"
        settings.MAILERS = {"default": {"BACKEND": smtp, "OPTIONS": options}}
        idle.enqueue()
        with pytest.raises(DeliveryFailed, match="Refused"):
            checks(2)
    assert "undelivered" in [alert["code"] for alert in backwave.status()["alerts"]]


@pytest.fixture
def delivered(only_admins, transactional_db, smtp, monkeypatch):
    """The mail that a process sends outside Django's test environment."""
    monkeypatch.delattr("django.core.mail.outbox")
    return smtp.accepted


def run_from_cron(*options):
    Notice.objects.update(next_check_at=None)  # A minute has passed.
    call_command("runpumps", *options, "--skip-checks", stdout=StringIO())


@pytest.mark.parametrize("options", [["--drain"], ["--max-jobs", "1"]])
def test_worker_from_cron_mails_a_dead_letter_once(delivered, options):
    broken[0].enqueue()
    run_from_cron(*options)
    assert ["alerts.broken0" in message["Subject"] for message in delivered] == [True]
    for _ in range(2):
        idle.enqueue()
        run_from_cron(*options)
    assert len(delivered) == 1


def test_worker_in_a_projects_test_adds_no_alert_to_the_outbox(
    only_admins, transactional_db, mailoutbox
):
    broken[0].enqueue()
    call_command("runpumps", drain=True, skip_checks=True, stdout=StringIO())
    assert Job.objects.get().state == "dead_lettered"
    assert mailoutbox == []


def test_worker_that_ends_as_planned_does_not_report_its_own_absence(delivered, settings):
    settings.BACKWAVE = {"WORKERS_MAY_BE_ABSENT": False}
    for _ in range(5):
        idle.enqueue()
    for _ in range(3):
        run_from_cron("--max-jobs", "1")
    assert Job.objects.filter(state="scheduled").exists()
    assert delivered == []


@pytest.mark.parametrize(
    ("ours", "admins", "debug"),
    [
        ({"ALERTS": None}, ["ops@example.com"], False),
        ({}, [], False),
        ({}, ["ops@example.com"], True),
    ],
)
def test_workers_do_not_check_without_a_recipient(transactional_db, settings, ours, admins, debug):
    settings.ADMINS, settings.BACKWAVE, settings.DEBUG = admins, ours, debug
    handle = idle.enqueue()
    with RunningNode():
        handle.wait(60)
        assert "backwave-alerts" not in [thread.name for thread in threading.enumerate()]


def test_web_process_takes_over_a_late_check(transactional_db, monkeypatch):
    receiver = alerting.check_alerts_after_request

    def request(*, late, sender=WSGIHandler, is_time=True):
        """Return how many problems have been seen, and how many reports were sent."""
        Notice.objects.filter(cause="").update(next_check_at=timezone.now() - timedelta(hours=late))
        if is_time:
            monkeypatch.setattr(receiver, "next_poll_at", float("-inf"))
        request_finished.send(sender)
        join_checkers()
        return len({fact.incident for fact in notices.read_alert_state().last_seen}), len(reports)

    monkeypatch.setattr(alerting, "ALERT_POLL_SECONDS", 3600)
    monkeypatch.setattr(alerting, "WEB_TAKEOVER_DELAY", timedelta(hours=1))
    alerting.check_and_send_alerts()
    idle.enqueue()
    assert request(late=0) == (0, 0)
    assert request(late=2, is_time=False) == (0, 0)
    assert request(late=2, sender=None) == (0, 0)  # the test client
    assert request(late=2) == (1, 0)
    # The check that confirms the problem is on time, in whichever web process.
    vars(receiver).clear()
    assert request(late=-1) == (1, 0)
    assert request(late=0) == (1, 1)
    idle.options(queue="other").enqueue()
    assert request(late=0) == (1, 1)


def test_checks_report_alerts_that_reach_nobody(set_alerts, db):
    set_alerts("admins")
    assert [each.id for each in check_alert_recipients()] == ["backwave.W023"]
    set_alerts("shop.nowhere")
    assert [each.id for each in check_dotted_paths_importable()] == ["backwave.E053"]
    set_alerts(None)
    with pytest.raises(CommandError, match="--notify needs"):
        call_command("backwave_status", "--notify")
