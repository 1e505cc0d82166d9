"""django-helpdesk: a periodic Celery task turns incoming mails into tickets, and confirms them."""

# ruff: noqa: PLC0415 - Only the environment of the application has its modules.

from pathlib import Path

from tests.release.applications.scripting import (
    print_step,
    read_received_mails,
    run_command_in_background,
    run_system_check,
    until,
)

PACKAGE = "django-helpdesk==2.6.*"
GUIDE = "come-from-celery.md"
#: Runs that overlap would make a ticket twice, so they are a minute apart.
SETTINGS = """
from celery import Celery

INSTALLED_APPS += ["django.contrib.sites", "django.contrib.humanize", "rest_framework", "helpdesk"]
SITE_ID = 1
HELPDESK_TEAMS_MODE_ENABLED = False
CELERY_BEAT_SCHEDULE = {"mail": {"task": "helpdesk.tasks.helpdesk_process_email", "schedule": 60}}
# The guide
app = Celery("support")
app.config_from_object("django.conf:settings", namespace="CELERY")
app.autodiscover_tasks()
"""
URLS = 'path("", include("helpdesk.urls"))'
MAIL = "From: {sender}\nTo: help@example.com\nSubject: Printer {number}\n\nIt does not print.\n"


def main():
    from helpdesk.models import Queue, Ticket

    from backwave_django.models import Job

    inbox = Path("inbox").resolve()
    inbox.mkdir()
    Queue.objects.create(
        title="Support",
        slug="support",
        email_address="help@example.com",
        allow_email_submission=True,
        email_box_type="local",
        email_box_local_dir=inbox,
    )
    senders = sorted(f"guest{number}@example.com" for number in range(20))
    for number, sender in enumerate(senders):
        (inbox / f"{number}.eml").write_text(MAIL.format(sender=sender, number=number))
    names, text = run_system_check()
    assert not {name for name in names if name.startswith("E")}, text
    with run_command_in_background("runpumps"):
        runs = Job.objects.filter(wire_name="celery:helpdesk.tasks.helpdesk_process_email")
        until(runs.filter(state="succeeded").exists, what="a scheduled run")
    submitters = sorted(Ticket.objects.values_list("submitter_email", flat=True))
    assert submitters == senders, submitters
    assert [to for to, _subject in read_received_mails()] == senders, read_received_mails()
    assert not Job.objects.filter(state="dead_lettered").exists()
    print_step(f"the scheduled task makes one ticket of each of {len(senders)} mails")
    print_step("each sender gets one confirmation")


if __name__ == "__main__":
    import django

    django.setup()
    main()
