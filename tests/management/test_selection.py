"""Commands that act on all jobs which meet some conditions."""

import pytest
from django.core.management.base import CommandError

from backwave_django import monitor
from backwave_django.models import Job, OperatorAction, Outcome
from tests.support.factories import JobFactory, OutcomeFactory
from tests.support.management.commands import run

pytestmark = pytest.mark.django_db

COMMANDS = ("backwave_requeue", "backwave_cancel", "backwave_delete")


@pytest.fixture
def dead():
    jobs = JobFactory.create_batch(3, wire_name="mail.send", state="dead_lettered", run=1, spent=1)
    for job in jobs:
        OutcomeFactory.create(job=job, error_class="smtplib.SMTPServerDisconnected")
    JobFactory.create(wire_name="mail.send", state="dead_lettered")
    JobFactory.create(wire_name="mail.send", state="cancelled")
    return jobs


def states():
    return sorted(Job.objects.values_list("state", flat=True))


def test_requeue_by_conditions_acts_on_what_they_name_and_logs_it_once(dead):
    chosen = ("--type=mail.*", "--state=dead-lettered", "--error=SMTPServerDisconnected")
    out = run("backwave_requeue", *chosen, "--since=2025-01-01", "--reason=smtp is back")
    assert out == "Requeued 3 jobs.\n"
    assert states() == ["cancelled", "dead_lettered", *["scheduled"] * 3]
    entry = OperatorAction.objects.get(part_of=None)
    assert (entry.reason, entry.after) == ("smtp is back", {"done": 3})
    assert entry.before["error"] == "SMTPServerDisconnected"


def test_dry_run_prints_the_jobs_and_changes_nothing(dead):
    out = run("backwave_requeue", "--type=mail.*", "--dry-run")
    assert out.endswith("Found 4 jobs. Nothing was changed.\n"), "cancelled jobs are not meant"
    assert f"{dead[0].pk} mail.send dead_lettered" in out
    assert not OperatorAction.objects.exists()


def test_requeue_of_cancelled_jobs_has_to_ask_for_them(dead):
    assert run("backwave_requeue", "--state=cancelled") == "Requeued 1 job.\n"


def test_delete_requires_the_number_first(dead):
    chosen = ("backwave_delete", "--error=SMTPServerDisconnected", "--reason=request 881")
    for number in ((), ("--number=4",)):
        with pytest.raises(CommandError, match=r"Found 3 jobs\. To confirm, pass --number 3"):
            run(*chosen, *number)
    assert Job.objects.count() == 5
    assert run(*chosen, "--number=3") == "Deleted 3 jobs.\n"
    assert Job.objects.count() == 2
    assert not Outcome.objects.exists()


def test_jobs_that_cannot_be_changed_are_a_failure():
    JobFactory.create(unique_key="k")
    JobFactory.create(state="dead_lettered", unique_key="k", unique_live=None)
    with pytest.raises(CommandError, match="1 of 1 job was not changed"):
        run("backwave_requeue", "--state=dead-lettered")
    with pytest.raises(CommandError, match="No job matches"):
        run("backwave_requeue", "--type=nothing")


@pytest.mark.parametrize("command", COMMANDS)
def test_jobs_are_chosen_by_id_or_by_conditions_never_all(command):
    job = JobFactory.create()
    for arguments in ((), (job.pk, "--type=mail.*"), (job.pk, "--dry-run")):
        with pytest.raises(CommandError, match="choose jobs either by ID or by --state, --type"):
            run(command, "--reason=x", *arguments)
    with pytest.raises(CommandError, match="--since=soon: use how long ago"):
        run(command, "--reason=x", "--since=soon")
    assert not OperatorAction.objects.exists()


@pytest.mark.parametrize("command", COMMANDS)
def test_an_empty_or_repeated_condition_is_refused_and_not_dropped(command, dead):
    JobFactory.create(wire_name="mail.send")
    for name in monitor.FILTERS:
        option = f"--{name.replace('_', '-')}"
        other = "--queue=default" if name == "type" else "--type=mail.send"
        for empty in ("", " \n"):
            with pytest.raises(CommandError, match=f"{option}.* is empty"):
                run(command, "--reason=x", other, option, empty)
    with pytest.raises(CommandError, match="--tag: was given twice"):
        run(command, "--reason=x", "--tag=tenant=acme", "--tag=plan=free")
    assert not OperatorAction.objects.exists()
