"""The tests of the guide pass, in a project of their own."""

import os
import sys

import pytest

from tests.release.docs.pages import Guide, assert_shows
from tests.support.shell import run, write

GUIDE = Guide("write/test-jobs.md")
SETTINGS = """# settings.py
INSTALLED_APPS = ["django.contrib.auth", "django.contrib.contenttypes", "backwave_django", "notes"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db.sqlite3"}}
TASKS = {"default": {"BACKEND": "backwave_django.tasks.BackwaveBackend"}}
"""


@pytest.fixture
def folder(tmp_path):
    (tmp_path / "notes").mkdir()
    examples = GUIDE.block("def remind"), GUIDE.block("class ReminderTest")
    for block in (SETTINGS, "# notes/__init__.py", *examples):
        write(block, tmp_path)
    return tmp_path


@pytest.mark.long
def test_with_djangos_runner(folder):
    command = GUIDE.command("test notes")
    line = command.line.replace("python manage.py", f"{sys.executable} -m django")
    output = run(f"{line} --settings settings", place=folder, environ=os.environ)
    assert_shows(command.shown, output)


def test_with_pytest(folder):
    for block in (
        GUIDE.block("pytest_plugins"),
        GUIDE.block("def test_reminder("),
        GUIDE.block("def test_reminder_is_enqueued"),
        GUIDE.block("def test_wrong_address"),
    ):
        write(block, folder)
    command = f"{sys.executable} -m pytest --ds settings"
    assert "4 passed" in run(command, place=folder, environ=os.environ)
