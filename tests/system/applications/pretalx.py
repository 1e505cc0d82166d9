"""pretalx: mails from the outbox, an export of the schedule, and the administrator's page."""

# ruff: noqa: PLC0415 - Only the environment of the application has its modules.

import io
import shutil
import zipfile
from datetime import date

from tests.system.applications.scripting import (
    IS_PREFORK,
    print_step,
    read_received_mails,
    run_command_in_background,
    run_system_check,
    until_all_jobs_have_ended,
)

PACKAGE = "pretalx[postgres]==2026.2.1"
MANAGE = "pretalx"
ENVIRON = {
    "PRETALX_CONFIG_FILE": "/dev/null",
    "PRETALX_DATA_DIR": "{home}/data",
    "PRETALX_FILESYSTEM_STATIC": "{home}/static",
    "PRETALX_DB_TYPE": "postgresql",
    "PRETALX_DB_NAME": "pretalx",
    "PRETALX_DB_USER": "postgres",
    "PRETALX_DB_HOST": "127.0.0.1",
    "PRETALX_DB_PORT": "{postgres}",
    "PRETALX_REDIS": "{redis}",
    "PRETALX_MAIL_HOST": "127.0.0.1",
    "PRETALX_MAIL_PORT": "{smtp}",
    "PRETALX_CELERY_BROKER": "backwave://",
}
SETTINGS = """
from pretalx.settings import *

STORAGES["staticfiles"]["BACKEND"] = "django.contrib.staticfiles.storage.StaticFilesStorage"
CELERY_WORKER_CONCURRENCY = 2
# The guide
CELERY_BROKER_TRANSPORT_OPTIONS["llen"] = True
"""


def create_event(user):
    from pretalx.event.domain import event
    from pretalx.event.domain.organiser import create_organiser_with_team
    from pretalx.schedule.domain.release import freeze_schedule

    organiser, team = create_organiser_with_team(name="Club", slug="club", users=[user])
    day = date(2031, 5, 1)
    new_event = event.create_event(
        organiser=organiser,
        locales=["en"],
        name="Meeting",
        slug="meeting",
        email="club@example.com",
        is_public=True,
        date_from=day,
        date_to=day,
        locale="en",
    )
    team.limit_events.add(new_event)
    freeze_schedule(new_event.wip_schedule, "1", notify_speakers=False)
    return new_event


def collect_static_files():
    """Do what ``rebuild`` does with the frontend in the package, and never call npm."""
    from django.conf import settings
    from django.core.management import call_command
    from pretalx.common.management.commands.rebuild import MANIFEST_DIST

    call_command("collectstatic", interactive=False, verbosity=0)
    shutil.copytree(MANIFEST_DIST, settings.STATIC_ROOT, dirs_exist_ok=True)


def exercise_application():
    from django.test import Client
    from pretalx.common.models.settings import GlobalSettings
    from pretalx.mail.tasks import task_send_outbox_mails
    from pretalx.person.models import User

    GlobalSettings().settings.update_check_enabled = False
    collect_static_files()
    names, text = run_system_check(MANAGE)
    # A pool of processes has a short shutdown, and the tasks have no time limit.
    assert names == (set() if IS_PREFORK else {"I041"}), text
    user = User.objects.create_superuser(email="ada@example.com", password=None)
    event, browser = create_event(user), Client(HTTP_HOST="localhost")
    browser.force_login(user)
    expected_mails = sorted((f"guest{number}@club.test", "Hello") for number in range(100))
    drafts = [
        event.queued_mails.create(to=to, subject=title, text="Hi") for to, title in expected_mails
    ]
    task_send_outbox_mails.delay(event_id=event.pk, mail_pks=[each.pk for each in drafts])
    page = browser.get("/orga/admin/").text
    assert "Current queue length: <strong>1</strong>" in page, page
    print_step("check passes, and the administrator's page counts the waiting task")
    with run_command_in_background(MANAGE, "runpumps"):
        waiting = browser.get(event.orga_urls.schedule_export_download).url
        until_all_jobs_have_ended()
        export = b"".join(browser.get(waiting).streaming_content)
        assert any(
            name.endswith("index.html") for name in zipfile.ZipFile(io.BytesIO(export)).namelist()
        )
        print_step("the schedule is exported and downloaded")
        assert until_all_jobs_have_ended().keys() == {"succeeded"}
    assert read_received_mails() == expected_mails, read_received_mails()
    assert event.queued_mails.filter(state="sent").count() == len(expected_mails)
    print_step(f"each of {len(expected_mails)} mails has arrived once")


if __name__ == "__main__":
    import django
    from django_scopes import scopes_disabled

    django.setup()
    with scopes_disabled():
        exercise_application()
