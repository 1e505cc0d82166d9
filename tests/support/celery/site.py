"""A Celery project on disk."""

import os
import subprocess
import sys
from contextlib import contextmanager

from tests.support.paths import ROOT
from tests.support.waiting import until

SETTINGS = """
import environ

SECRET_KEY = "for a test"
INSTALLED_APPS = ["django.contrib.auth", "django.contrib.contenttypes", "accounts",
                  "backwave_django"]
OPTIONS = {"transaction_mode": "IMMEDIATE", "init_command": "PRAGMA journal_mode=WAL"}
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db", "OPTIONS": OPTIONS}}
BACKWAVE = {"GROUPS": {"default": {"QUEUES": ["default"], "POLL_INTERVAL": 0.1}}}
CELERY_BROKER_URL = CELERY_RESULT_BACKEND = "backwave://"
CELERY_BROKER_TRANSPORT_OPTIONS = {"pool": "threads"}
"""
APP = """
import os
from celery import Celery

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "site_settings")
app = Celery("site")
app.config_from_object("django.conf:settings", namespace="CELERY")
app.autodiscover_tasks()
"""
TASKS = """
from pathlib import Path
from celery import shared_task
import backwave_django as backwave

@backwave.job("greet")
def greet():
    Path("greeted").touch()

@shared_task(name="total")
def total(numbers):
    Path(f"total {sum(numbers)}").touch()
    return sum(numbers)

@shared_task(name="part")
def part(name):
    if not Path(name).exists():
        raise LookupError(name)
    return 1

@shared_task(name="note")
def note(*_, text):
    with Path("notes").open("a") as file:
        print(text, file=file)
"""
MIGRATION = """
from django.db import migrations
from accounts.tasks import greet, total

def send(*_):
    total.delay([1, 2])
    greet.enqueue()

class Migration(migrations.Migration):
    operations = [migrations.RunPython(send)]
"""


class Site:
    """A project whose first app sends a task and a job from a data migration."""

    def __init__(self, place):
        self.place = place
        (place / "accounts" / "migrations").mkdir(parents=True)
        for path, text in {
            "site_settings.py": SETTINGS,
            "site_app.py": APP,
            "accounts/__init__.py": "import site_app",
            "accounts/tasks.py": TASKS,
            "accounts/migrations/__init__.py": "",
            "accounts/migrations/0001_send.py": MIGRATION,
        }.items():
            (place / path).write_text(text)
        self.environ = os.environ | {"PYTHONPATH": os.pathsep.join([str(place), str(ROOT)])}
        self.environ["DJANGO_SETTINGS_MODULE"] = "site_settings"

    def configure(self, text):
        with (self.place / "site_settings.py").open("a") as file:
            file.write(f"{text}\n")

    def run(self, *arguments, code=0):
        done = subprocess.run(
            [sys.executable, "-m", *arguments],
            cwd=self.place,
            env=self.environ,
            capture_output=True,
            text=True,
            check=False,
            timeout=120,
        )
        assert done.returncode == code, done.stdout + done.stderr
        return done.stderr if code else done.stdout.strip()

    def celery(self, *arguments, code=0):
        return self.run("celery", "-A", "site_app", *arguments, code=code)

    @contextmanager
    def running(self, *arguments):
        command = [sys.executable, "-m", *arguments]
        with subprocess.Popen(command, cwd=self.place, env=self.environ) as process:
            try:
                yield process
            finally:
                process.kill()

    def wait_for(self, *names):
        until(lambda: all((self.place / name).exists() for name in names), what=str(names))
