"""Every remedy is followed to the letter: its button, its link or its command. The work finishes.

A new alert or reason fails the last test until a test here follows it.
"""

import ast
import re
import shlex
import threading
from collections.abc import Callable
from datetime import timedelta
from io import StringIO
from pathlib import Path
from typing import Any

import pytest
from django.core.management import call_command
from django.db import connection, connections
from django.urls import reverse
from django.utils import timezone

import backwave_django as backwave
from backwave_django import monitor, operations
from backwave_django.core.actions import Actor
from backwave_django.core.lifecycle.leases import HeartbeatRequest
from backwave_django.jobs.declare.registry import registry
from backwave_django.models import Job, Lease, Limit, Pump, Queue, Schedule
from backwave_django.models.environment import Environment
from backwave_django.monitor.blockers import BlockerKind
from backwave_django.monitor.health import doctor
from backwave_django.monitor.health.alert_rules import ALERT_RULES
from backwave_django.pumps.identity import get_process_identity
from backwave_django.store import default_store
from backwave_django.testing import Harness
from tests.admin.conftest import checked_html, confirm_action, flash_messages
from tests.support import factories as f
from tests.support.waiting import PATIENCE_SECONDS

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

ONCE = backwave.Retry(max_attempts=1)
HOUR = timedelta(hours=1)
QUICK = {"POLL_INTERVAL": 0.02, "MAINTENANCE_INTERVAL": 0.05, "HEARTBEAT_INTERVAL": 0.05}
#: The codes that the tests below follow.
FOLLOWED: set[str] = set()
#: These say how things are and ask for nothing, or for something outside of Backwave.
NOT_FOLLOWED = {
    *("alert clock", "alert standby", "alert snapshot", "alert undelivered", "alert held"),
    *("alert killed", "alert outage", "reason dismissed"),
    *(f"reason {code}" for code in ("ended", "lost", "crashed", "duplicate", "parent", "share")),
    *(f"reason {code}" for code in ("deadline", "not_due", "paused", "window", "limit", "rate")),
    *(f"reason {code}" for code in ("claimable", "unsettled", "no_lease", "lapsed", "pump_gone")),
    *(f"reason {code}" for code in ("running", "cancel_requested", "gather", "closed_by")),
    *(f"reason {code}" for code in ("line", "first_in_line", "hold", "reserved", "batch")),
}
SEEN: list[int] = []
EMPTY = '{"args": [], "kwargs": {}}'


@backwave.job("remedies.step", retry=ONCE)
def step() -> None: ...


@backwave.job("remedies.parse", retry=ONCE)
def parse() -> None: ...


@backwave.job("remedies.atomic", atomic=True)
def atomic() -> None: ...


@backwave.job("remedies.patient", retry=backwave.Retry(max_attempts=2))
def patient() -> None: ...


@backwave.job("remedies.resuming", retry=ONCE)
def resuming(ctx: backwave.JobContext = backwave.context()) -> None:
    SEEN.append(ctx.position)
    if ctx.position is None:
        with ctx.checkpoint(5):
            pass
        raise ValueError("after the fifth row")


def follows(*codes: str) -> Callable[[Any], Any]:
    FOLLOWED.update(codes)
    return lambda test: test


@pytest.fixture(autouse=True)
def _one_group(settings):
    settings.BACKWAVE = {"GROUPS": {"our group": {"QUEUES": ["default", "mail"], **QUICK}}}


def alert(code: str) -> monitor.Alert:
    return next(
        each for each in doctor.run_diagnostics(node_clock=timezone.now()) if each.code == code
    )


def alerts() -> list[str]:
    """Return all but the system checks, which are about the job types of other tests too."""
    found = doctor.run_diagnostics(node_clock=timezone.now())
    return [each.code for each in found if not each.code.startswith("backwave.")]


def reason(job_id: Any, code: str) -> str:
    """Return one reason, once it is sure that ``backwave_why`` prints it."""
    out = StringIO()
    call_command("backwave_why", str(job_id), stdout=out)
    text = next(each.text for each in backwave.JobHandle(job_id).explain() if each.code == code)
    assert text[-30:] in out.getvalue()
    return text


def follow(advice: str, *, jobs: int = 1) -> None:
    """Run the command in some advice. Pumps end after ``jobs`` attempts."""
    words = shlex.split(advice.partition("python manage.py ")[2])
    if words[0] != "runpumps":
        call_command(*words, stdout=StringIO())
        return

    def run() -> None:
        try:
            call_command(*words, f"--max-jobs={jobs}", stdout=StringIO())
        finally:
            connections.close_all()

    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    thread.join(PATIENCE_SECONDS)
    assert not thread.is_alive(), "the pump found nothing to do"


def run_pumps(*, jobs: int = 1) -> None:
    follow("python manage.py runpumps", jobs=jobs)


def links(client: Any) -> dict[str, Any]:
    page = client.get(reverse("admin:app_list", args=["backwave"]))
    return {link.label: link for row in page.context["alerts"] for link in row.links}


def press(client: Any, label: str, **values: object) -> tuple[str, list[str]]:
    """Press an alert's button and confirm. Return the question and the result."""
    link = links(client)[label]
    asked = client.post(link.url, {"action": link.action, "everything": "1"})
    sent = {"action": link.action, "seen": asked.context["seen"], **values}
    done = client.post(link.url, {**dict(asked.context["about"].hidden), **sent}, follow=True)
    return checked_html(asked), flash_messages(done)


def assert_finished() -> None:
    assert set(Job.objects.values_list("state", flat=True)) == {"succeeded"}
    assert alerts() == []


def fail(job_type: Any, *, times: int = 1) -> None:
    with Harness() as harness:
        for _ in range(times):
            harness.fail_next(job_type, ValueError())
        harness.run_until_idle()


def failed_chain() -> Any:
    """Return the last job of a workflow whose middle step is dead-lettered."""
    backwave.chain(step.s(), parse.s(), step.s()).enqueue()
    fail(parse)
    return Job.objects.get(state="cancelled").pk


def a_pump(*, silent: float, **values: Any) -> Pump:
    seen_at = timezone.now() - timedelta(seconds=silent)
    known = {"group": "our group", "wire_names": dict(registry.payload_versions())}
    return f.PumpFactory.create(seen_at=seen_at, started_at=seen_at - HOUR, **(known | values))


@follows("alert failing")
@pytest.mark.parametrize("way", ["button", "command"])
def test_requeue_of_a_failed_step_finishes_its_workflow(admin_client, way):
    failed_chain()
    if way == "command":
        follow(alert("failing").remedy)
    else:
        asked, result = press(admin_client, "Requeue jobs…")
        assert "1 dependent job was cancelled as a result. It is requeued too." in asked
        assert result == ["Requeued 1 job. 1 dependent job is waiting again."]
    run_pumps(jobs=2)
    assert_finished()


def test_ten_first_finishes_every_workflow(admin_client):
    for _ in range(11):
        backwave.chain(parse.s(), step.s()).enqueue()
    fail(parse, times=11)
    assert "11 dependent jobs were" in press(admin_client, "Requeue jobs…", number="10")[0]
    run_pumps(jobs=23)
    assert_finished()


@follows("reason requeue_parents")
def test_cancelled_step_names_what_to_requeue():
    follow(reason(failed_chain(), "requeue_parents"))
    run_pumps(jobs=2)
    assert_finished()


@follows("reason stranded")
@pytest.mark.parametrize("way", ["button", "command"])
def test_step_that_an_earlier_release_left_cancelled_comes_back(admin_client, way):
    last = failed_chain()
    Job.objects.filter(state="dead_lettered").update(state="succeeded", cause="succeeded")
    if way == "command":
        follow(reason(last, "stranded"))
    else:
        url = reverse("admin:backwave_workflow_retry", args=[Job.objects.get(pk=last).workflow])
        assert url in checked_html(admin_client.get(url.replace("retry", "change")))
        confirm_action(admin_client, url, scope="failed", reason="stranded")
    run_pumps()
    assert_finished()


@follows("reason owner")
def test_job_of_a_closed_owner_runs_after_a_reopening_and_a_requeue():
    handle = step.options(owner="acme").enqueue()
    operations.close_owner("acme", actor="ada")
    with Harness() as harness:
        harness.run_until_idle()
    assert "Reopen the owner before you requeue" in reason(handle.id, "owner")
    operations.reopen_owner("acme", actor="ada")
    handle.requeue(actor="ada")
    run_pumps()
    assert_finished()


@follows("alert lost_dependent")
def test_job_that_was_lost_with_a_closed_owner_runs_after_any_end():
    def list_codes():
        return [alert.code for alert in monitor.compute_alerts(clock=harness.now)]

    parent = step.options(owner="acme").enqueue()
    lost = step.options(after=parent).enqueue()
    operations.close_owner("acme", actor="ada")
    with Harness() as harness:
        harness.run_until_idle()
        assert "lost_dependent" in list_codes()
        again = step.options(after=parent, after_mode="on_any").enqueue()
        operations.delete([lost], actor="ada")
        harness.run_until_idle()
        assert (again.refresh().state, "lost_dependent" in list_codes()) == ("succeeded", False)


@follows("alert erasure")
def test_erasure_finishes_once_the_failed_job_is_requeued():
    handle = step.options(owner="acme", even_if_closed=True).enqueue()
    operations.erase_owner("acme", actor="ada")
    with Harness() as harness:
        harness.fail_next(step, ValueError())
        harness.advance(days=1)
        found = monitor.compute_alerts(clock=harness.now)
        assert "Requeue, dismiss or delete it" in next(
            a.remedy for a in found if a.code == "erasure"
        )
        handle.requeue(actor="ada")
        harness.run_until_idle()
    assert (operations.owner_status("acme"), Job.objects.count()) == ("erased", 0)


@follows("alert early_purge")
def test_jobs_are_safe_once_the_old_worker_has_stopped():
    def list_alerts():
        return [a for a in monitor.compute_alerts(clock=timezone.now()) if a.code == "early_purge"]

    old = f.PumpFactory(protocol=4, seen_at=timezone.now())
    backwave.job("remedies.short", retention={"SUCCEEDED": "1 hour"})(lambda: None)
    assert list_alerts() == []

    backwave.job("remedies.long", retention={"SUCCEEDED": "8 days"})(lambda: None)
    (alert,) = list_alerts()
    assert (alert.severe, alert.text.endswith(": remedies.long.")) == (True, True)
    call_command("backwave_preflight", stdout=(out := StringIO()))
    assert alert.text in out.getvalue()

    default_store().retire(pump_id=old.pk, problem="", now=timezone.now())
    f.PumpFactory(seen_at=timezone.now())
    assert list_alerts() == []


@follows("alert retrying")
def test_job_is_retried_once_the_cause_is_fixed(admin_client):
    handle = patient.enqueue()
    fail(patient)
    assert "retried automatically" in alert("retrying").remedy
    assert str(handle.id) in checked_html(admin_client.get(links(admin_client)["Show jobs"].url))
    with Harness() as harness:
        harness.advance(minutes=1)
    assert_finished()


def declare_alias(advice: str) -> None:
    (alias,) = re.findall(r'aliases=\["(.*?)"\]', advice)

    def renamed() -> None: ...

    backwave.job(f"{alias}_renamed", aliases=[alias])(renamed)


@follows("alert quarantined", "reason quarantined")
@pytest.mark.parametrize("way", ["button", "command", "why"])
def test_quarantined_jobs_of_a_renamed_type_run_with_an_alias(admin_client, way):
    handle = step.enqueue()
    Job.objects.update(wire_name=f"remedies.former_{way}", unroutable_since=timezone.now() - HOUR)
    run_pumps()
    found = alert("quarantined")
    assert found.text.endswith("1 job is quarantined.")
    assert str(handle.id) in checked_html(admin_client.get(links(admin_client)["Show jobs"].url))
    advice = reason(handle.id, "quarantined") if way == "why" else found.remedy
    declare_alias(advice)
    if way == "button":
        press(admin_client, "Requeue jobs…")
    else:
        follow(advice)
    run_pumps()
    assert_finished()


@follows("alert unroutable")
def test_jobs_that_pumps_keep_releasing_run_after_a_restart():
    step.enqueue()
    now = timezone.now()
    Job.objects.update(unroutable_since=now - HOUR / 60, due_at=now + HOUR / 60)
    assert "unroutable" not in alerts()  # A deploy may be under way.
    Job.objects.update(unroutable_since=now - HOUR)
    found = alert("unroutable")
    assert found.severe
    assert found.text.endswith("in queue default, because they cannot run remedies.step.")
    follow(found.remedy)
    assert_finished()


@follows("alert stranded", "reason unknown_type")
def test_waiting_jobs_of_a_renamed_type_run_with_an_alias():
    handle, old = step.enqueue(), a_pump(silent=1)
    Job.objects.update(wire_name="remedies.former")
    assert "add an alias" in alert("stranded").remedy
    declare_alias(reason(handle.id, "unknown_type"))
    old.delete()
    run_pumps()
    assert_finished()


@follows("alert unserved", "reason no_pump")
@pytest.mark.parametrize("way", ["alert", "why"])
def test_command_starts_the_group_that_serves_the_queue(way):
    handle = step.enqueue()
    follow(alert("unserved").remedy if way == "alert" else reason(handle.id, "no_pump"))
    assert_finished()


@pytest.mark.parametrize("way", ["button", "settings"])
def test_jobs_in_a_queue_without_a_group_are_moved_or_get_one(admin_client, settings, way):
    handle = step.enqueue()
    Job.objects.update(queue="emials")
    for advice in (alert("unserved").remedy, reason(handle.id, "no_pump")):
        assert 'No group in BACKWAVE["GROUPS"] has this queue.' in advice
    if way == "button":
        press(admin_client, "Change queue…", queue="mail")
    else:
        settings.BACKWAVE = {"GROUPS": {"our group": {"QUEUES": ["default", "emials"], **QUICK}}}
    run_pumps()
    assert Job.objects.get().state == "succeeded"
    assert "unserved" not in alerts()


@follows("reason busy")
@pytest.mark.database("postgresql", "mysql")
def test_second_pump_takes_a_job_that_waits_for_a_slot():
    later = timezone.now() + HOUR
    f.LeaseFactory.create(pump_id=a_pump(silent=1, pool_size=1).pk, expires_at=later)
    handle = step.enqueue()
    follow(reason(handle.id, "busy"))
    assert handle.refresh().state == "succeeded"


@pytest.mark.database("sqlite")
def test_sole_pump_of_atomic_jobs_is_restarted_with_more_slots():
    pump = a_pump(silent=1, pool_size=1)
    f.LeaseFactory.create(pump_id=pump.pk, expires_at=timezone.now() + HOUR)
    handle = atomic.enqueue()
    advice = reason(handle.id, "busy")
    assert "raise POOL_SIZE and restart the pump" in advice
    default_store().retire(pump_id=pump.pk, problem="", now=timezone.now())
    follow(advice)
    assert handle.refresh().state == "succeeded"


@follows("reason saved")
def test_requeued_job_continues_from_its_position():
    handle = resuming.enqueue()
    run_pumps()
    assert "If you requeue it, it continues from there." in reason(handle.id, "saved")
    follow(alert("failing").remedy)
    run_pumps()
    assert SEEN[-2:] == [None, 5]
    assert_finished()


@follows("alert paused")
@pytest.mark.parametrize("way", ["button", "command"])
def test_paused_queue_is_resumed(admin_client, way):
    step.enqueue()
    operations.pause("default", actor=Actor(name="maria"), now=timezone.now())
    if way == "command":
        follow(alert("paused").remedy)
    else:
        confirm_action(admin_client, links(admin_client)["Resume queue…"].url, reason="over")
    run_pumps()
    assert_finished()


@follows("alert paused_type")
@pytest.mark.parametrize("way", ["button", "command"])
def test_paused_job_type_is_resumed(admin_client, way):
    step.enqueue()
    operations.pause_job_type(step.wire_name, actor=Actor(name="maria"), now=timezone.now())
    if way == "command":
        follow(alert("paused_type").remedy)
    else:
        confirm_action(admin_client, links(admin_client)["Resume job type…"].url, reason="over")
    run_pumps()
    assert_finished()


@follows("alert unreadable")
def test_rate_and_window_that_cannot_be_read_are_replaced():
    step.enqueue()
    Limit.objects.create(key="queue:default", rate="fast", source="operator")
    Queue.objects.create(name="default", window="at night")
    for _ in range(2):
        follow(alert("unreadable").remedy.replace("RATE", "9/second").replace("WINDOW", "always"))
    run_pumps()
    assert_finished()


@follows("alert halted", "alert gone")
@pytest.mark.database("postgresql", "mysql")  # SQLite takes only one pump if a job type is atomic
@pytest.mark.parametrize("code", ["halted", "gone"])
def test_group_is_degraded_until_a_lost_pump_is_replaced(code):
    step.enqueue()
    a_pump(silent=1)
    halted = {"health": "halted", "problem": "broken", "stopped_at": timezone.now()}
    a_pump(silent=100, **(halted if code == "halted" else {}))
    assert health() == "degraded"
    follow(alert(code).remedy)
    assert_finished()
    assert health() == "healthy"


def health() -> str:
    return monitor.group_health(monitor.read_pump_views(clock=monitor.database_clock()))[
        "our group"
    ]


@follows("alert late")
def test_restart_on_the_same_host_replaces_a_killed_pump():
    step.enqueue()
    here = get_process_identity()
    killed = a_pump(
        silent=50,
        **{name: getattr(here, name) for name in ("hostname", "boot_id", "pid_namespace")},
        pid=2**22 + 1,
    )
    follow(alert("late").remedy)
    assert Pump.objects.get(pk=killed.pk).health == "halted"
    assert_finished()


@follows("alert degraded")
def test_alert_about_database_errors_ends_with_the_next_good_heartbeat():
    pump = a_pump(silent=1, health="degraded", problem="database is locked")
    assert "retries automatically" in alert("degraded").remedy
    beat = HeartbeatRequest(pump_id=pump.pk, leases=(), lease_duration=HOUR)
    default_store().heartbeat(beat, now=timezone.now())
    assert alerts() == []


@follows("alert maintenance")
def test_alert_about_failing_maintenance_names_the_step_and_ends_when_it_succeeds():
    pump = a_pump(silent=1, problem="it could not purge old jobs: statement timeout")
    assert "purge old jobs" in alert("maintenance").text
    assert "retries automatically" in alert("maintenance").remedy
    beat = HeartbeatRequest(pump_id=pump.pk, leases=(), lease_duration=HOUR)
    default_store().heartbeat(beat, now=timezone.now())
    assert alerts() == []


@follows("alert paused_all")
def test_resuming_everything_lets_jobs_run():
    step.enqueue()
    call_command("backwave_pause", "--all")
    follow(alert("paused_all").remedy)
    follow(alert("unserved").remedy)
    assert_finished()


@follows("alert environment")
def test_adopting_a_copy_lets_jobs_run():
    step.enqueue()
    Environment.objects.create(name="production")
    follow(alert("environment").remedy)
    follow(alert("paused_all").remedy)
    run_pumps()
    assert_finished()


@follows("alert lapsed")
def test_started_pump_recovers_an_expired_lease():
    handle = step.enqueue()
    Job.objects.update(state="leased", run=1)
    f.LeaseFactory.create(job=Job.objects.get(), pump_id=handle.id)
    follow(alert("lapsed").remedy)
    assert_finished()


@follows("alert leaseless", "alert orphan_lease", "alert dead_edge")
def test_started_pump_repairs_what_was_deleted_by_hand():
    parent, leaseless = step.enqueue(), step.enqueue()
    step.options(after=parent, after_mode="on_any").enqueue()
    Job.objects.filter(pk=leaseless.id).update(state="leased", run=1)
    lease = f.LeaseFactory.create(pump_id=parent.id)
    Job.objects.filter(pk__in=[parent.id, lease.job_id])._raw_delete("default")
    for code in ("leaseless", "orphan_lease", "dead_edge"):
        assert alert(code).remedy.startswith("Start a pump")
    run_pumps(jobs=2)
    assert_finished()


def a_schedule(**values: Any) -> None:
    ago = timezone.now().replace(second=0, microsecond=0) - timedelta(minutes=10)
    due = {"next_at": ago, "cursor": ago - timedelta(minutes=1), "catch_up": "coalesce"}
    f.ScheduleFactory.create(wire_name="remedies.step", **due, **values)


@follows("alert overdue")
def test_started_pump_runs_an_overdue_schedule():
    a_schedule(cron="* * * * *")
    follow(alert("overdue").remedy)
    assert "succeeded" in Job.objects.values_list("state", flat=True)
    assert "overdue" not in alerts()


@follows("alert missed")
def test_skipped_run_is_made_up_for_with_its_button(admin_client):
    f.ScheduleFactory.create(wire_name="remedies.step", missed_at=timezone.now() - HOUR)
    assert "run the schedule now" in alert("missed").remedy
    confirm_action(admin_client, links(admin_client)["Run now…"].url)
    run_pumps()
    assert_finished()
    assert "missed" not in alerts()


@follows("alert schedule")
def test_schedule_continues_when_its_error_is_fixed(admin_client):
    a_schedule(cron="at night")
    assert "continues automatically" in alert("schedule").remedy
    assert "at night" in checked_html(admin_client.get(links(admin_client)["Show schedule"].url))
    Schedule.objects.update(cron="* * * * *")
    run_pumps()
    assert "succeeded" in Job.objects.values_list("state", flat=True)
    assert "schedule" not in alerts()


def a_hung_job(pump: Pump, **values: Any) -> Job:
    job = f.JobFactory.create(
        state="leased", run=1, wire_name="remedies.step", payload=EMPTY, **values
    )
    f.LeaseFactory.create(job=job, pump_id=pump.pk, expires_at=timezone.now() + HOUR)
    return job


def an_old_job(**values: Any) -> None:
    f.JobFactory.create(wire_name="remedies.step", payload=EMPTY, **values)


def a_lasting_pump(**values: Any) -> Pump:
    pump = a_pump(silent=1, call_rate=1, **values)
    Pump.objects.filter(pk=pump.pk).update(started_at=f.T0)
    return pump


def stop(pump: Pump) -> None:
    """End a pump as its shutdown would."""
    Job.objects.filter(lease__pump_id=pump.pk).update(state="scheduled")
    Lease.objects.filter(pump_id=pump.pk).delete()
    default_store().retire(pump_id=pump.pk, problem="", now=timezone.now())


@follows("alert hung", "alert unclaimed")
@pytest.mark.parametrize("code", ["hung", "unclaimed"])
def test_restarted_pump_runs_the_jobs_that_stood_still(code):
    pump = a_lasting_pump(pool_size=1)
    an_old_job()
    if code == "hung":
        a_hung_job(pump)
    found = alert(code)
    stop(pump)
    follow(found.remedy, jobs=Job.objects.count())
    assert_finished()


@follows("alert stuck")
def test_raised_limit_lets_the_jobs_behind_a_stuck_keeper_finish():
    @backwave.job("remedies.kept", limit=backwave.Limit("approvals", 1, until="finished"))
    def approve(ctx: backwave.JobContext = backwave.context()) -> None:
        ctx.wait_for("approval", timeout="30 days")

    with Harness(now=timezone.now() - 100 * HOUR) as harness:
        keeper, blocked = approve.enqueue_many([(), ()])
        harness.run_until_idle()
        blocked.send("approval")
    pump = a_lasting_pump()
    found = alert("stuck")
    stop(pump)
    follow(found.remedy.replace("NUMBER", "2"))
    run_pumps()
    assert (keeper.refresh().state, blocked.refresh().state) == ("scheduled", "succeeded")


@follows("alert starved", "alert backlog")
@pytest.mark.database("postgresql", "mysql")
@pytest.mark.parametrize(("code", "queue"), [("starved", "mail"), ("backlog", "default")])
def test_another_pump_takes_the_jobs_that_wait_behind_others(code, queue):
    a_hung_job(a_lasting_pump(pool_size=1, queues=["default", "mail"]))
    Lease.objects.update(active_at=timezone.now())
    an_old_job(queue=queue)
    follow(alert(code).remedy)
    assert (Job.objects.get(lease=None).state, alerts()) == ("succeeded", [])


@follows("alert skipped")
@pytest.mark.parametrize("reason", ["missed", "overlap"])
def test_schedule_that_kept_being_skipped_runs_again(reason):
    skips = {"skipped": 9, "last_skipped_at": timezone.now(), "last_skip_reason": reason}
    a_schedule(name="often", cron=None, every_seconds=1, no_overlap=True, **skips)
    Schedule.objects.update(next_at=timezone.now(), last_skipped_at=timezone.now() - HOUR)
    if reason == "overlap":
        an_old_job(schedule="often", scheduled_for=f.T0, due_at=timezone.now() + HOUR)
    follow(alert("skipped").remedy)
    if reason == "overlap":
        run_pumps()
    assert "succeeded" in Job.objects.values_list("state", flat=True)
    assert "skipped" not in alerts()


@follows("alert dying")
def test_advice_for_dying_pumps_is_a_valid_command_and_the_alert_ends():
    for minutes in (1, 3, 5):
        at = timezone.now() - timedelta(minutes=minutes)
        times = {"started_at": at, "seen_at": at, "stopped_at": at}
        f.PumpFactory.create(group="our group", health="halted", memory_bytes=2**30, **times)
    found = alert("dying")
    assert "The largest process used 1,024 MB." in found.text
    command, *options = shlex.split(found.remedy.partition("manage.py ")[2].replace("SIZE", "9GB"))
    call_command(command, *options, "--dry-run", stdout=StringIO())
    assert "dying" not in [
        each.code for each in monitor.compute_alerts(clock=timezone.now() + HOUR / 4)
    ]


@follows("alert writers")
def test_pumps_on_two_servers_are_reported_until_restarted_but_a_failover_is_not():
    step.enqueue()
    since = timezone.now() - HOUR
    a_pump(silent=2, server="db1:3306", server_since=since)
    moved = a_pump(silent=1, server="db2:3306", server_since=since)
    assert "db1:3306, db2:3306" in alert("writers").text
    Pump.objects.filter(pk=moved.pk).update(server_since=moved.seen_at)  # as after a failover
    assert "writers" not in [each.code for each in alerts()]
    Pump.objects.update(server_since=since, stopped_at=timezone.now(), health="stopped")
    run_pumps()
    assert_finished()


@follows("alert read_only")
@pytest.mark.database("postgresql", "sqlite")
def test_pumps_work_once_the_database_accepts_writes():
    step.enqueue()
    a_pump(silent=100)
    is_sqlite = connection.vendor == "sqlite"
    switch = "PRAGMA query_only = {}" if is_sqlite else "SET default_transaction_read_only = {}"
    connection.cursor().execute(switch.format("on"))
    try:
        assert [each.code for each in monitor.compute_alerts(clock=timezone.now())] == ["read_only"]
    finally:
        connection.cursor().execute(switch.format("off"))
    run_pumps()
    assert_finished()


@follows("alert stopped")
def test_command_starts_the_workers_that_must_not_be_absent(settings):
    settings.BACKWAVE = {**settings.BACKWAVE, "WORKERS_MAY_BE_ABSENT": False}
    step.enqueue()
    follow(alert("stopped").remedy)
    assert alerts() == []


@follows("alert no_success")
def test_command_pauses_a_job_type_without_a_success():
    now, failure = timezone.now(), {"wire_name": "remedies.patient", "fingerprint": "cause"}
    f.FailureGroupFactory.create(**failure)
    f.JobFactory.create_batch(2, **failure, payload=EMPTY, failed_at=now, due_at=now + HOUR)
    for period in (now - HOUR, now):
        f.AttemptCountFactory.create(wire_name="remedies.patient", kind="failed", period=period)
    follow(alert("no_success").remedy)
    assert alerts() == ["paused_type"]


@follows("alert purge")
def test_command_deletes_what_is_past_its_retention():
    f.JobFactory.create(state="succeeded")
    follow(alert("purge").remedy)
    assert (Job.objects.count(), alerts()) == (0, [])


@follows("alert unsynced")
@pytest.mark.parametrize(
    ("change", "problem"),
    [
        ({"retired_at": f.T0}, "Schedule rolled.back is retired"),
        ({"cron": "0 3 * * *"}, "Schedule rolled.back differs from this code in: rule"),
        ({"name": "newer"}, "Schedule newer still runs"),
    ],
)
def test_migrate_repairs_the_schedules_after_a_rollback(change, problem):
    backwave.schedule("0 2 * * *", name="rolled.back")(step)
    call_command("migrate", verbosity=0)
    Schedule.objects.filter(name="rolled.back").update(**change)
    assert problem in alert("unsynced").text
    assert alert("unsynced").remedy.endswith("manage.py migrate")
    call_command("migrate", verbosity=0)
    assert "unsynced" not in alerts()


@follows("alert migration")
def test_command_applies_the_missing_migration():
    call_command("migrate", "backwave", "0024", verbosity=0)
    try:
        follow(alert("migration").remedy)
        assert alerts() == []
    finally:
        call_command("migrate", "backwave", verbosity=0)


def test_every_alert_and_every_reason_with_advice_is_followed():
    kinds = {
        "Alert": "alert",
        "new_alert": "alert",
        "_alert_if_any_rows": "alert",
        "Reason": "reason",
    }
    found, computed = {f"reason {kind}" for kind in BlockerKind}, set()
    for path in Path(monitor.__file__).parent.rglob("*.py"):
        for node in ast.walk(ast.parse(path.read_text(encoding="utf-8"))):
            if isinstance(node, ast.Call) and (kind := kinds.get(ast.unparse(node.func))):
                code = node.args[0]
                if isinstance(code, ast.Constant):
                    found.add(f"{kind} {code.value!s}")
                else:
                    computed.add((path.name, ast.unparse(code)))
    assert found == FOLLOWED | NOT_FOLLOWED
    assert {f"alert {code}" for code in ALERT_RULES} - found == {"alert database"}
    assert {each for each in found if each.startswith("alert ")} <= {
        f"alert {c}" for c in ALERT_RULES
    }
    assert {name for name, _code in computed} == {"doctor.py", "alert_rules.py", "explain.py"}
