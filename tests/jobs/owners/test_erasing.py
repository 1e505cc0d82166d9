"""Erasing an owner: what goes, what stays, and what holds it up."""

import logging
from datetime import timedelta

import pytest
from django.core.mail import send_mail
from django.db import connection

import backwave_django as backwave
from backwave_django import monitor, operations, owned_by
from backwave_django.models import Job, OperatorAction, Schedule, Workflow
from backwave_django.store import default_store
from tests.jobs.owners.conftest import state_of
from tests.mail.conftest import send_through_jobs
from tests.support.tables import find_columns_with, temporary_schema_change

MARKER = "zq7marker"
logger = logging.getLogger("shop")


def erase(**options):
    return operations.erase_owner("acme", actor="ada", **options)


def status():
    return operations.owner_status("acme")


def test_no_column_of_any_table_keeps_the_owners_data(harness, note, settings):
    send_through_jobs(settings, "django.core.mail.backends.locmem.EmailBackend", queue="default")

    @backwave.job("owners.everything", tags={"who": MARKER}, about=lambda text: text)
    def everything(text, ctx=backwave.context()):
        logger.warning("working on %s", text)
        ctx.progress(1, 2, text)
        ctx.remember(f"step {text}", lambda: text)
        ctx.gather("parts", [note.s(text)])
        ctx.wait_for("approval", timeout="1 day")
        send_mail(text, text, "shop@example.com", [f"{text}@example.com"])
        return text

    @backwave.on_outcome("dead_lettered", jobs=note)
    @backwave.job("owners.observer")
    def observer(event):
        return event.message

    with owned_by("acme"):
        handle = everything.enqueue(MARKER)
        handle.send("approval", MARKER)
        keyed = note.options(unique=MARKER, if_duplicate="reject", owner="acme")
        keyed.enqueue(MARKER, fails=True)
        with backwave.workflow(MARKER) as flow:
            flow.add(note.s(MARKER), name=MARKER)
        backwave.save_schedule(MARKER, job=note.s(MARKER), every="1 hour")
    harness.advance(hours=1)
    assert state_of(handle) == ["succeeded"]
    assert {column.partition(".")[0] for column in find_columns_with(MARKER)} >= {
        f"backwave_{name}" for name in ("job", "outcome", "checkpoint", "workflow", "schedule")
    }

    erase()
    harness.run_until_idle()
    assert (status(), find_columns_with(MARKER)) == ("erased", set())
    assert find_columns_with("acme") == {
        "backwave_closedowner.name",
        "backwave_operatoraction.target",
    }
    assert OperatorAction.objects.count() == 1


def test_erasure_waits_for_its_time_and_leaves_other_owners_alone(harness, note):
    kept = [note.options(owner=owner).enqueue() for owner in ("Acme", "acme2", None)]
    note.options(owner="acme").enqueue()
    backwave.save_schedule("theirs", job=note.options(owner="globex").s(), every="100 days")
    assert erase(after="3 hours") == "erasing"
    harness.advance(hours=2, minutes=59)
    assert (status(), Job.objects.count()) == ("erasing", 4)
    harness.advance(minutes=1)
    assert (status(), status().erased_at) == ("erased", harness.now)
    assert set(Job.objects.values_list("id", flat=True)) == {handle.id for handle in kept}
    assert Schedule.objects.filter(name="theirs").exists()


def test_reopening_calls_the_erasure_off(harness, note):
    handle = note.options(owner="acme").enqueue()
    harness.run_until_idle()
    erase(after="1 hour")
    operations.close_owner("acme", actor="ada")
    assert status() == "erasing"
    operations.reopen_owner("acme", actor="ada")
    harness.advance(hours=2)
    assert (status(), state_of(handle)) == ("open", ["succeeded"])


@pytest.mark.parametrize("after", ["soon", -1, None, "1 month", float("nan"), 10**12])
def test_invalid_delay_changes_nothing(harness, after):
    with pytest.raises(backwave.InvalidOption, match="after"):
        erase(after=after)
    assert (status(), OperatorAction.objects.count()) == ("open", 0)


def test_latecomer_is_erased_too(harness, note, ran):
    erase()
    harness.run_until_idle()
    note.options(owner="acme", delay="1 day").enqueue()
    assert status() == "erasing"
    harness.run_until_idle()
    assert (status(), Job.objects.count(), ran) == ("erased", 0, [])


def test_marked_job_runs_before_anything_is_deleted(harness, note, ran):
    with owned_by("acme"):
        done = note.enqueue("usage")
        harness.run_until_idle()
        invoice = note.options(even_if_closed=True, delay="1 hour").enqueue("invoice")
    erase()
    harness.run_until_idle()
    assert state_of(done) == ["succeeded"]
    assert f"{invoice.id} has not finished" in status().obstacle
    harness.advance(hours=1)
    assert (ran, status()) == (["usage", "invoice"], "erased")


def test_failed_marked_job_holds_the_erasure_up_and_raises_an_alert(harness, note):
    def alerts():
        return [a for a in monitor.compute_alerts(clock=harness.now) if a.code == "erasure"]

    invoice = note.options(owner="acme", even_if_closed=True).enqueue(fails=True)
    erase()
    harness.advance(hours=23)
    assert (status(), state_of(invoice), alerts()) == ("erasing", ["dead_lettered"], [])
    harness.advance(hours=1)
    (alert,) = alerts()
    assert alert.remedy == status().obstacle
    assert f"{invoice.id} is marked even_if_closed, and has failed" in alert.remedy

    operations.delete([invoice], actor="ada")
    harness.run_until_idle()
    assert (status(), alerts()) == ("erased", [])


def test_shared_workflow_keeps_its_step_until_it_ends(harness, note, ran):
    with backwave.workflow("billing") as flow:
        bill = flow.add(note.options(owner="acme"), "bill")
        total = flow.add(note.options(delay="1 hour"), "total", after=bill)
    note.options(owner="acme").enqueue("alone")
    harness.run_until_idle()
    erase()
    harness.run_until_idle()
    assert set(Job.objects.values_list("id", flat=True)) == {bill.id, total.id}
    assert f"{bill.id} belongs to a workflow" in status().obstacle

    harness.advance(hours=1)
    assert (ran[-1], status(), Workflow.objects.count()) == ("total", "erased", 1)
    assert list(Job.objects.values_list("id", flat=True)) == [total.id]


@pytest.mark.django_db(transaction=True)
def test_foreign_key_keeps_only_its_own_job(harness, note):
    handles = note.options(owner="acme").enqueue_many([()] * 9)
    harness.run_until_idle()
    key = Job._meta.pk
    column_type = key.db_type(connection)
    if connection.vendor == "mysql" and not connection.mysql_is_mariadb:
        column_type += " COLLATE utf8mb4_0900_bin"  # The IDs are strings there.
    create = (
        f"CREATE TABLE receipt (job_id {column_type},"
        " FOREIGN KEY (job_id) REFERENCES backwave_job (id))"
    )
    with temporary_schema_change(create, "DROP TABLE receipt"), connection.cursor() as cursor:
        job_id = key.get_db_prep_value(handles[4].id, connection)
        cursor.execute("INSERT INTO receipt VALUES (%s)", [job_id])
        erase()
        harness.run_until_idle()
        assert list(Job.objects.values_list("id", flat=True)) == [handles[4].id]
        assert f"foreign key of your project refers to job {handles[4].id}" in status().obstacle
    harness.run_until_idle()
    assert status() == "erased"


@pytest.mark.parametrize("policy", ["reject", "allow_after_failure"])
def test_key_of_marked_work_blocks_until_its_retention_ends(harness, note, ran, policy):
    def receive_webhook():
        with owned_by("acme", even_if_closed=True):
            note.enqueue("farewell")
            handle = note.options(owner="acme", unique="refund", if_duplicate=policy).enqueue(
                "refund"
            )
            erase()
        harness.run_until_idle()
        return handle

    refund = receive_webhook()
    receive_webhook()
    assert (ran.count("refund"), Job.objects.get().id, status()) == (1, refund.id, "erasing")
    assert f"{refund.id} is marked even_if_closed, and its unique key" in status().obstacle
    operations.delete([refund], actor="ada")
    assert status() == "erased"


def test_a_types_long_retention_keeps_no_job_from_an_erasure(harness):
    bill = backwave.job("owners.bill", retention={"SUCCEEDED": "3650 days"})(lambda: None)
    bill.options(owner="acme").enqueue()
    keyed = bill.options(owner="acme", even_if_closed=True, unique="b", if_duplicate="reject")
    with_key = keyed.enqueue()
    harness.run_until_idle()
    erase()
    harness.advance(days=6)
    assert Job.objects.get().id == with_key.id
    harness.advance(days=2)
    assert (status(), Job.objects.count()) == ("erased", 0)


def test_cancelled_jobs_outlast_their_retention_until_the_erasure(harness, note):
    kept, _purged = (note.options(owner=owner).enqueue() for owner in ("acme", "globex"))
    erase(after="300 days")
    operations.close_owner("globex", actor="ada")
    harness.run_until_idle()
    default_store().purge(limit=100, now=harness.now + timedelta(days=299))
    assert list(Job.objects.values_list("id", flat=True)) == [kept.id]
