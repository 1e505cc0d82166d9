"""Other people's code on ``backwave://``: published packages, and older versions of Celery."""

import os
import re
import subprocess
import sys

import django
import pytest

from tests.release.projects.projects import run
from tests.support.paths import ROOT

pytestmark = pytest.mark.slow

# Without dependencies, because django-celery-beat would install a Django of its own choice.
PACKAGES = (
    *("django-post-office==3.13.0", "django-celery-results==2.6.0", "django-celery-beat==2.9.0"),
    *("nh3", "django-timezone-field", "python-crontab", "cron-descriptor<2"),
)

SETTINGS = """
from testproject.settings import DATABASES, SECRET_KEY, TEMPLATES, USE_TZ
from celery import Celery

INSTALLED_APPS = ["django.contrib.auth", "django.contrib.contenttypes", "backwave_django",
                  "post_office", "django_celery_results", "django_celery_beat"]
EMAIL_BACKEND = "post_office.EmailBackend"
EMAIL_FILE_PATH = "mails"
POST_OFFICE = {"CELERY_ENABLED": True,
               "BACKENDS": {"default": "django.core.mail.backends.filebased.EmailBackend"}}
CELERY_BROKER_URL = "backwave://"
CELERY_BROKER_TRANSPORT_OPTIONS = {"pool": "threads"}
CELERY_RESULT_BACKEND = "django-db"
CELERY_BEAT_SCHEDULER = "django_celery_beat.schedulers:DatabaseScheduler"

class Replica:
    def db_for_read(self, model, **hints):
        return "replica" if model._meta.app_label in {"backwave", "django_celery_results"} else None

    def db_for_write(self, model, **hints):
        return "default"

DATABASES["replica"] = dict(DATABASES["default"])
DATABASE_ROUTERS = [Replica()]

app = Celery("site")
app.config_from_object("django.conf:settings", namespace="CELERY")
app.autodiscover_tasks()

@app.task(name="total")
def total(numbers):
    return sum(numbers)

@app.task(name="report", bind=True)
def report(self):
    from django.db import transaction
    from django_celery_results.models import TaskResult
    self.update_state(state="BEGUN")
    with transaction.atomic():
        locked = TaskResult.objects.filter(task_id=self.request.id).update(worker="mine")
        self.update_state(state="PROGRESS", meta={"current": 1, "total": 2})
    return [locked, self.AsyncResult(self.request.id).state]
"""

USE = """
import subprocess, sys
from celery import chord
from django_celery_beat.models import IntervalSchedule, PeriodicTask
from django_celery_results.models import TaskResult
from post_office import mail
from post_office.models import STATUS, Email
from site_settings import report, total
from tests.support.waiting import until

mail.send("ada@example.com", "shop@example.com", subject="Your receipt", message="Thanks")
every = IntervalSchedule.objects.create(every=1, period="seconds")
PeriodicTask.objects.create(name="sum", task="total", args="[[40, 2]]", interval=every)
result = chord([total.s([1, 2]), total.s([3, 4])], total.s()).delay()
commands = (["django", "runpumps"], ["celery", "-A", "site_settings", "beat"])
processes = [subprocess.Popen([sys.executable, "-m", *each]) for each in commands]
try:
    until(lambda: Email.objects.get().status == STATUS.sent, what="the mail")
    until(TaskResult.objects.filter(result="42").exists, what="a run of beat")
    assert report.delay().get(timeout=60) == [1, "PROGRESS"], "a task that locks its own result"
    print("chord:", result.get(timeout=60))
finally:
    for each in processes:
        each.kill()
"""


def install(place, *arguments):
    run(sys.executable, "-m", "pip", "install", "-q", "--target", place, *arguments, cwd=ROOT)


def python(*arguments, cwd, environ):
    done = subprocess.run(
        [sys.executable, *arguments], cwd=cwd, env=environ, text=True, check=False, **OUTPUT
    )
    assert done.returncode == 0, done.stdout[-6000:]
    return done.stdout


OUTPUT = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}


@pytest.mark.database("postgresql")
@pytest.mark.long
def test_post_office_results_and_beat_run_unedited(tmp_path, postgres_server):
    install(tmp_path / "packages", "--no-deps", *PACKAGES)
    (tmp_path / "site_settings.py").write_text(SETTINGS)
    environ = os.environ | {
        "DATABASE_URL": postgres_server.create_database("celery_packages"),
        "DJANGO_SETTINGS_MODULE": "site_settings",
        "PYTHONPATH": os.pathsep.join(map(str, (tmp_path, tmp_path / "packages", ROOT))),
        "SHOP_VAR_DIR": str(tmp_path),
    }
    python("-m", "django", "migrate", cwd=tmp_path, environ=environ)
    assert "chord: 10" in python("-m", "django", "shell", "-c", USE, cwd=tmp_path, environ=environ)
    (sent,) = (tmp_path / "mails").iterdir()
    assert "Subject: Your receipt" in sent.read_text()


GUIDE_SITE = """
from celery import Celery

SECRET_KEY = "for a test"
INSTALLED_APPS = ["django.contrib.auth", "django.contrib.contenttypes"]
OPTIONS = {"transaction_mode": "IMMEDIATE", "init_command": "PRAGMA journal_mode=WAL"}
OPTIONS["timeout"] = 20
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db", "OPTIONS": OPTIONS}}
%s
app = Celery("site")
app.config_from_object("django.conf:settings", namespace="CELERY")
app.autodiscover_tasks()

@app.task(name="double")
def double(number):
    return 2 * number
"""


@pytest.mark.database("sqlite")
@pytest.mark.long
def test_the_guide_works_with_only_the_extras_that_it_names(tmp_path):
    guide = (ROOT / "docs/how-to/integrate/come-from-celery.md").read_text()
    extras = re.search(r"pip install '\.(\[.*?\])'", guide)[1]
    settings = re.search(r"```python\n(.*?)```", guide, flags=re.DOTALL)[1]
    (tmp_path / "site_settings.py").write_text(GUIDE_SITE % settings)
    install(
        tmp_path / "packages", "--no-compile", f"{ROOT}{extras}", f"Django=={django.__version__}"
    )
    environ = {
        "DJANGO_SETTINGS_MODULE": "site_settings",
        "PYTHONPATH": os.pathsep.join(map(str, (tmp_path, tmp_path / "packages"))),
    }

    def manage(*arguments):  # -S leaves out the packages of the tests.
        return python("-S", "-m", "django", *arguments, cwd=tmp_path, environ=environ)

    def shell(code):
        return manage("shell", "-v0", "-c", f"from site_settings import double; {code}")

    manage("migrate")
    assert "no issues" in manage("check")
    shell("double.apply_async([21], task_id='t')")
    manage("runpumps", "--drain")
    assert shell("print(double.AsyncResult('t').get(1))").strip() == "42"
