import pytest
from django.core.management import CommandError

import backwave_django as backwave
from backwave_django.models import Job, Limit, OperatorAction
from tests.release.docs.pages import Guide, assert_shows, manage

GUIDE = Guide("operate/act-on-jobs.md")


def states(handles):
    return {handle.refresh().state for handle in handles}


def test_failed_mail_is_listed_and_then_requeued(failed_mail):
    look, requeue = GUIDE.command("--dry-run"), GUIDE.command("server is back")
    assert_shows(look.shown, manage(look))
    assert states(failed_mail) == {"dead_lettered"}
    assert_shows(requeue.shown, manage(requeue))
    assert states(failed_mail) == {"scheduled"}
    assert {each.reason for each in OperatorAction.objects.all()} == {"server is back"}


def test_staff_get_a_field_for_each_argument(project, admin_client):
    project.run(GUIDE.block("schedulable=True"))
    form = admin_client.get("/admin/backwave/jobtype/reports.export/run/").text
    assert 'year"' in form
    assert 'with_refunds"' in form


def test_each_answer_of_cancel(project, harness):
    answers = []

    @backwave.job("orders.cancels_itself")
    def cancels_itself(ctx: backwave.JobContext = backwave.context()) -> None:
        answers.append(backwave.JobHandle(ctx.job_id).cancel(actor="ada").result)

    waiting, running = cancels_itself.enqueue(), cancels_itself.enqueue()
    answers.append(waiting.cancel(actor="ada").result)
    harness.run_until_idle()
    assert running.refresh().state == "succeeded"
    answers.append(running.cancel(actor="ada").result)
    running.delete(actor="ada")
    answers.append(running.cancel(actor="ada").result)
    assert all(f"| `{answer}` |" in GUIDE.text for answer in answers)
    assert answers == ["done", "requested", "refused", "gone"]


def test_clearing_a_queue_cancels_its_due_and_delayed_jobs(project, db):
    send = backwave.job("mail.send", queue="mail")(lambda: None)
    cleared = [send.enqueue(), send.options(delay=60).enqueue()]
    other = send.options(queue="default").enqueue()
    manage(GUIDE.command("backwave_cancel --queue"))
    assert (states(cleared), states([other])) == ({"cancelled"}, {"scheduled"})


def test_code_limits_the_queue_and_requeues(project, failed_mail):
    project.run(GUIDE.block("def recover_mail")).recover_mail("ada")
    assert states(failed_mail) == {"scheduled"}
    assert Limit.objects.filter(key="queue:mail").exists()


def test_paused_type_waits_until_it_is_resumed(project, harness):
    backwave.job("orders.book_shipment")(lambda: None).enqueue()
    manage(GUIDE.command("backwave_pause --type"))
    assert harness.run_until_idle() == 0
    manage(GUIDE.command("backwave_resume --type"))
    assert harness.run_until_idle() == 1


def test_jobs_of_a_customer_are_counted_and_then_deleted(failed_mail):
    count, delete = GUIDE.command("backwave_delete --about"), GUIDE.command("--number")
    failed_mail[0].requeue(actor="ada")
    with pytest.raises(CommandError) as refusal:
        manage(count)
    assert_shows(count.shown, f"CommandError: {refusal.value}")
    assert Job.objects.count() == 2
    assert_shows(delete.shown, manage(delete))
    assert not Job.objects.exists()
    assert "shop.customer" not in str(list(OperatorAction.objects.values()))


def test_code_pauses_a_job_type_for_two_hours(project, harness):
    book = backwave.job("orders.book_shipment")(lambda: None)
    project.run(GUIDE.block("def stop_shipping")).stop_shipping("ada")
    book.enqueue()
    assert (harness.advance(minutes=119), harness.advance(minutes=2)) == (0, 1)


def test_rerun_from_a_step_does_not_charge_again(project, harness):
    calls = []

    @backwave.job("orders.invoice")
    def invoice() -> None:
        for step in ("charge", "render"):
            backwave.current().remember(step, calls.append, step)

    job = invoice.enqueue().wait(5)
    with pytest.raises(CommandError, match="--number 1"):
        manage(GUIDE.command("backwave_rerun"))
    job.rerun(from_step="render", actor="ada")
    harness.run_until_idle()
    assert calls == ["charge", "render", "render"]


def test_corrected_export_goes_only_to_the_right_address(project, harness):
    sent = []

    @backwave.job("reports.send")
    def send(year: int, to: str) -> None:
        if "@" not in to:
            raise backwave.GiveUp("not an address")
        sent.append((year, to))

    job = send.enqueue(2026, "ada.example.com").wait(5)
    assert "Corrected" in manage(GUIDE.command("backwave_correct"), replace={"JOB_ID": job.id})
    assert job.requeue(actor="ada").result == "refused"
    harness.run_until_idle()
    assert sent == [(2026, "ada@example.com")]


def test_dismissed_mail_is_not_requeued(failed_mail):
    assert manage(GUIDE.command("backwave_dismiss")) == "Dismissed 2 jobs.\n"
    with pytest.raises(CommandError, match="2 of 2 jobs were not changed"):
        manage(GUIDE.command("server is back"))
    assert manage(GUIDE.command("server is back"), "--include-dismissed") == "Requeued 2 jobs.\n"
