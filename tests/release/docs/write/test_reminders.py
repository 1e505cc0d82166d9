"""The recipes for a reminder before an appointment, and for a series of reminders."""

from datetime import timedelta

import pytest
from django.db import connection, models
from django.test.utils import isolate_apps
from django.utils import timezone

from backwave_django import operations
from backwave_django.testing import Harness
from tests.release.docs.pages import Guide

GUIDE = Guide("write/declare-and-enqueue.md")


@pytest.fixture
def appointments(transactional_db):
    with isolate_apps("testproject.shop"):

        class Appointment(models.Model):
            email = models.EmailField(default="ada@example.com")
            starts_at = models.DateTimeField()
            is_cancelled = models.BooleanField(default=False)

            class Meta:
                app_label = "shop"

            def __str__(self):
                return self.email

    with connection.schema_editor() as editor:
        editor.create_model(Appointment)
    yield Appointment
    with connection.schema_editor() as editor:
        editor.delete_model(Appointment)


@pytest.fixture
def jobs(project, appointments):
    project.module("bookings.models", Appointment=appointments)
    return project.run(GUIDE.block("def schedule_reminder"))


@pytest.fixture
def harness(jobs):
    with Harness(virtual_now=True) as opened:
        yield opened


@pytest.fixture
def appointment(appointments):
    return appointments()


@pytest.fixture
def move(jobs, harness, appointment):
    """Return a function that books the appointment for some time from now, or moves it there."""

    def move(**duration):
        appointment.starts_at = timezone.now() + timedelta(**duration)
        appointment.save()
        jobs.schedule_reminder(appointment)

    return move


@pytest.mark.parametrize("days", [[5], [3, 5], [9, 5], [5, 9, 5]])
def test_one_reminder_comes_a_day_before_the_last_date(move, harness, mailoutbox, days):
    for number in days:
        move(days=number)
    harness.advance(days=3, hours=23)
    assert len(mailoutbox) == 0
    harness.advance(hours=2)
    assert len(mailoutbox) == 1
    harness.advance(days=10)
    assert len(mailoutbox) == 1


def test_appointment_that_moves_after_its_reminder_gets_another(move, harness, mailoutbox):
    move(hours=2)
    harness.run_until_idle()
    assert len(mailoutbox) == 1
    move(days=3)
    harness.advance(days=3)
    assert len(mailoutbox) == 2


def test_cancelled_appointment_gets_no_reminder(move, appointment, harness, mailoutbox):
    move(days=3)
    appointment.is_cancelled = True
    appointment.save()
    harness.advance(days=4)
    assert mailoutbox == []


def test_deleted_appointment_gets_no_reminder(move, appointment, harness, mailoutbox):
    move(days=3)
    appointment.delete()
    harness.advance(days=4)
    assert mailoutbox == []


def test_late_job_sends_nothing_once_the_appointment_has_begun(jobs, move, harness, mailoutbox):
    move(days=3)
    operations.pause("default", actor="maria")
    harness.advance(days=3, minutes=1)
    operations.resume("default", actor="maria")
    harness.run_until_idle()
    harness.assert_ran(jobs.remind)
    assert mailoutbox == []


@pytest.fixture
def invoice(transactional_db):
    with isolate_apps("testproject.shop"):

        class Invoice(models.Model):
            email = models.EmailField(default="ada@example.com")
            sent_at = models.DateTimeField(default=timezone.now)
            is_paid = models.BooleanField(default=False)

            class Meta:
                app_label = "shop"
                db_table = "billing_invoice"

            def __str__(self):
                return self.email

    with connection.schema_editor() as editor:
        editor.create_model(Invoice)
    yield Invoice.objects.create()
    with connection.schema_editor() as editor:
        editor.delete_model(Invoice)


@pytest.fixture
def billing(project, invoice):
    """A harness in which the invoice's reminders have been enqueued."""
    project.module("billing.models", Invoice=type(invoice))
    jobs = project.run(GUIDE.block("def enqueue_reminders"))
    with Harness(virtual_now=True) as opened:
        jobs.enqueue_reminders(invoice)
        yield opened


def test_reminders_come_until_the_invoice_is_paid(billing, invoice, mailoutbox):
    billing.advance(days=6)
    assert mailoutbox == []
    billing.advance(days=9)
    invoice.is_paid = True
    invoice.save()
    billing.advance(days=30)
    assert [mail.subject for mail in mailoutbox] == ["Unpaid for 7 days", "Unpaid for 14 days"]


@pytest.mark.parametrize(("outage", "sent"), [(8, [7, 14, 28]), (15, [14, 28]), (40, [28])])
def test_only_the_latest_due_reminder_follows_an_outage(billing, mailoutbox, outage, sent):
    operations.pause("default", actor="maria")
    billing.advance(days=outage)
    operations.resume("default", actor="maria")
    billing.advance(days=30)
    assert [mail.subject for mail in mailoutbox] == [f"Unpaid for {days} days" for days in sent]
