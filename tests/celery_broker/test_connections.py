"""Calls leave no connection behind, and open no more of them than they need."""

import subprocess
import sys

import pytest
from celery import chord
from django.db import OperationalError

from backwave_django.models import Job
from tests.celery_broker.test_effects import declare, note
from tests.store.connections.test_lost_connection import lose_connection

pytestmark = [pytest.mark.database("postgresql"), pytest.mark.django_db(transaction=True)]

SETTINGS = """
import os

import environ
from celery import Celery

SECRET_KEY = "secret"
INSTALLED_APPS = ["django.contrib.auth", "django.contrib.contenttypes", "backwave_django"]
DATABASES = {"default": environ.Env.db_url_config(os.environ["DATABASE_URL"])}
CELERY_BROKER_URL = CELERY_RESULT_BACKEND = "backwave://"
CELERY_BROKER_TRANSPORT_OPTIONS = {"pool": "threads"}
EMAIL_BACKEND = "backwave_django.mail.EmailBackend"
BACKWAVE = {"MAIL": {"BACKEND": "django.core.mail.backends.locmem.EmailBackend"}}

app = Celery("site")
app.config_from_object("django.conf:settings", namespace="CELERY")

@app.task(name="progress", bind=True)
def progress(self):
    from django.db import connection, transaction
    from django.db.backends.signals import connection_created

    opened = []
    with transaction.atomic():
        connection_created.connect(lambda **_: opened.append(1), weak=False)
        for number in range(30):
            self.update_state(state="PROGRESS", meta={"current": number})
        transaction.set_rollback(True)
    return [len(opened), self.AsyncResult(self.request.id).info]
"""
POOL = 'DATABASES["default"]["OPTIONS"] = {"pool": {"min_size": 1, "max_size": 1, "timeout": 10}}'
FROM_THREADS = """
from concurrent.futures import ThreadPoolExecutor

from django.core import mail
from django.db import connection, transaction
from django.utils import timezone
from site_settings import app, progress

import backwave_django as backwave
from backwave_django import monitor, operations
from backwave_django.models import Job

@backwave.job("native")
def native():
    pass

def flow():
    with backwave.workflow("flow") as steps:
        steps.add(native)

calls = {
    "delay": progress.delay,
    "on_commit": native.on_commit,
    "operation": lambda: operations.purge(now=monitor.database_clock()),
    "lazy operation": lambda: list(operations.purge_steps(now=timezone.now())),
    "countdown": lambda: progress.apply_async(countdown=5),
    "result": lambda: progress.delay().state,
    "revoke": lambda: progress.delay().revoke(),
    "chord": lambda: (progress.s() | progress.s()).delay(),
    "ping": lambda: app.control.ping(timeout=0.01),
    "enqueue": native.enqueue,
    "many": lambda: native.options(delay=5).enqueue_many([(), ()]),
    "handle": lambda: native.enqueue().refresh().explain(),
    "cancel": lambda: native.enqueue().cancel(actor="test"),
    "find": lambda: backwave.find_jobs(type=native),
    "schedule": lambda: backwave.save_schedule("daily", "@daily", job=native.s()),
    "workflow": flow,
    "mail": lambda: mail.send_mail("Hello", "Text", "shop@example.com", ["ada@example.com"]),
}
connection.close()
for name, call in calls.items():
    with ThreadPoolExecutor(1) as thread:
        thread.submit(call).result()
        assert thread.submit(lambda: connection.connection).result() is None, name

before = Job.objects.count()
with transaction.atomic():
    native.enqueue()
    transaction.set_rollback(True)
assert Job.objects.count() == before
"""
IN_A_TRANSACTION = """
import subprocess, sys
from site_settings import progress

result = progress.delay()
subprocess.run([sys.executable, "-m", "django", "runpumps", "--drain"], check=True)
assert result.get() == [1, {"current": 29}], result.get()
"""


@pytest.fixture
def run(tmp_path, child_environ):
    def run(script, *, settings=""):
        (tmp_path / "site_settings.py").write_text(SETTINGS + settings)
        done = subprocess.run(
            [sys.executable, "-c", "import django; django.setup()" + script],
            env={**child_environ, "DJANGO_SETTINGS_MODULE": "site_settings"},
            cwd=tmp_path,
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == 0, done.stderr

    return run


def test_each_call_returns_the_connection_that_it_took_from_the_pool(run):
    run(FROM_THREADS, settings=POOL)


@pytest.mark.slow
def test_states_inside_a_transaction_share_one_connection(run):
    run(IN_A_TRANSACTION)


def test_chord_after_the_one_that_meets_a_lost_connection_is_sent(make_app):
    task = declare(make_app(), note)
    lose_connection()
    with pytest.raises(OperationalError):
        chord([task.si()], task.si()).delay()
    chord([task.si()], task.si()).delay()
    assert Job.objects.count() == 1
