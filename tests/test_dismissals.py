"""A dismissed job leaves the failures and the alerts, and runs again only on purpose."""

import pytest
from django.core.management import CommandError, call_command

import backwave_django as backwave
from backwave_django import monitor, operations
from backwave_django.models import Job, OperatorAction
from backwave_django.operations.trial_requeues import start_trial_requeue
from tests.support.exports import ADDRESS, TYPO, export, fail, harness  # noqa: F401 - a fixture

# ruff: noqa: F811 - The tests take the imported fixture.
pytestmark = [
    pytest.mark.usefixtures("harness"),
    pytest.mark.database("sqlite", "postgresql", "mysql"),
]


def count_failures():
    return [row.dead.number for row in monitor.read_failure_groups(now=monitor.database_clock())]


def list_alert_codes():
    return [alert["code"] for alert in backwave.status()["alerts"]]


def test_dismissed_job_keeps_its_state_and_error_but_is_no_failure():
    first, second = fail(), fail()
    before = first.history()
    assert first.dismiss(actor="maria", reason="a test").result == "done"
    assert first.history() == before
    assert (count_failures(), "failing" in list_alert_codes()) == ([1], True)
    assert (
        backwave.find_jobs(dismissed=True)
        == backwave.find_jobs(dismissed=" Yes", search=TYPO)
        == [first]
    )
    assert backwave.find_jobs(dismissed=False) == [second]
    assert "dismissed" in [reason.code for reason in first.explain()]
    second.dismiss(actor="maria")
    assert (count_failures(), "failing" in list_alert_codes()) == ([], False)
    assert OperatorAction.objects.filter(action="dismiss", result="done").count() == 2


def test_only_a_failed_job_is_dismissed_and_only_once(harness):
    expired = export.options(deadline=1).enqueue(ADDRESS)
    backwave.QueueHandle("default").pause(until=5, actor="maria")
    harness.advance(seconds=10)
    succeeded, waiting = export.enqueue(ADDRESS).wait(5), export.enqueue(ADDRESS)
    cancelled = export.enqueue(ADDRESS)
    cancelled.cancel(actor="maria")
    answers = operations.dismiss([expired, succeeded, waiting, cancelled], actor="maria")
    assert [each.result for each in answers] == ["done", "refused", "refused", "refused"]
    assert expired.dismiss(actor="sam").detail == "it has been dismissed already"


def test_requeue_skips_it_unless_asked_and_a_new_failure_is_back(harness):
    job = fail()
    job.dismiss(actor="maria")
    answer = job.requeue(actor="sam")
    assert (answer.result, answer.detail) == ("refused", "it was dismissed")
    assert job.requeue(include_dismissed=True, actor="sam").result == "done"
    harness.run_until_idle()  # It fails again at the very same virtual time.
    assert (count_failures(), backwave.find_jobs(dismissed=True)) == ([1], [])


def test_commands_say_what_they_skip(capsys):
    job, _other = fail(), fail()
    fingerprint = Job.objects.get(pk=job.id).fingerprint
    call_command("backwave_dismiss", str(job.id))
    call_command("backwave_requeue", "--type", "support.export", "--dry-run")
    assert "Left out: 1 job that an operator has dismissed." in capsys.readouterr().out
    call_command("backwave_dismiss", "--type", "support.export")
    assert capsys.readouterr().out == "Dismissed 1 job.\n"
    with pytest.raises(CommandError):
        call_command("backwave_requeue", "--type", "support.export")
    assert "Left out: 2 jobs that an operator has dismissed." in capsys.readouterr().out
    call_command("backwave_requeue", "--fingerprint", fingerprint, "--include-dismissed")
    assert capsys.readouterr().out == "Requeued 2 jobs.\n"
    with pytest.raises(CommandError, match="must be one of yes, no, any"):
        call_command("backwave_requeue", "--dismissed", "maybe")


def test_trial_takes_its_first_jobs_from_those_that_are_not_dismissed():
    jobs = [fail() for _ in range(15)]
    operations.dismiss(jobs[:4], actor="maria")
    answers, waiting = start_trial_requeue(
        [job.id for job in jobs],
        chosen={},
        actor=backwave.Actor(name="sam"),
        now=monitor.database_clock(),
    )
    assert (operations.tally(answers), waiting) == ({"done": 10, "refused": 4}, 1)


def test_dependents_notice_nothing_and_a_workflows_retry_runs_it():
    flow = backwave.chain(export.s(TYPO), export.s(ADDRESS)).enqueue().wait(60)
    (job,) = backwave.find_jobs(workflow=flow.id, state="dead_lettered")
    counts = flow.counts
    job.dismiss(actor="maria")
    assert flow.refresh().counts == counts
    assert len(flow.retry(actor="sam").jobs) == 2


def test_dismissed_job_no_longer_holds_up_an_erasure(harness):
    job = fail(export.options(owner="acme", even_if_closed=True))
    operations.erase_owner("acme", actor="maria")
    harness.advance(minutes=5)
    assert str(job.id) in operations.owner_status("acme").obstacle
    job.dismiss(actor="maria")
    harness.advance(hours=25)
    assert operations.owner_status("acme") == "erased"
