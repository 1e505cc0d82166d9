"""A project as people deploy it: new databases, the program ``celery``, and real pumps."""

import os
import socket
import sys

import pytest

from tests.release.projects.projects import run
from tests.support.celery.site import Site
from tests.support.paths import ROOT

pytestmark = pytest.mark.slow

APART = """
DATABASES["jobs"] = environ.Env.db_url_config(%r)
BACKWAVE["DATABASE"] = "jobs"

class Router:
    def db_for_read(self, model, **hints):
        return "default"

    db_for_write = db_for_read

    def allow_migrate(self, db, app_label, **hints):
        return (db == "jobs") == (app_label == "backwave")

DATABASE_ROUTERS = [Router()]
"""
DJANGO_DB = """
INSTALLED_APPS += ["django_celery_results"]
CELERY_RESULT_BACKEND = "django-db"
"""
#: With jobs apart, a task is sent at once, as on Redis, so its sender may wait for it.
IN_TRANSACTION = """
from celery import chord
from django.db import transaction
from accounts.tasks import total

with transaction.atomic():
    kept = total.apply_async([[5]], countdown=0.1)
    assert total.delay([4]).get(60) == 4
    transaction.set_rollback(True)
assert kept.get(60) == 5
assert chord([total.s([1, 2]), total.s([3, 4])], total.s()).delay().get(60) == 10
later = total.apply_async([[6]], countdown=600)
later.revoke()
assert later.state == "REVOKED"
"""
REQUEUED = """
from pathlib import Path
from celery import chord
import backwave_django as backwave
from backwave_django import operations
from backwave_django.models import Job
from backwave_django.testing import Harness
from accounts.tasks import note, part, total

body = note.s(text="body").on_error(note.s(text="errback"))

def start(canvas):
    Path("notes").write_text("")
    canvas.delay()
    harness.run_until_idle()

def requeue(*mended):
    for name in mended:
        Path(name).touch()
    failed = Job.objects.filter(state="dead_lettered").values_list("id", flat=True)
    operations.requeue(failed, actor=backwave.Actor(name="maria"), now=harness.now)
    harness.run_until_idle()
    return Path("notes").read_text().split()

with Harness(raises=False) as harness:
    start(chord([part.si("early"), total.si([1]).set(countdown=600)], body.clone()))
    assert requeue() == requeue("early") == []
    harness.advance(seconds=700)
    assert requeue() == ["body"]

    start(chord([part.si("one"), part.si("two") | total.si([1]), total.si([2])], body.clone()))
    assert requeue() == requeue("one") == ["errback"]
    assert requeue("two") == ["errback", "body"]

    again = chord([part.si("again"), total.si([1])], body)
    again.freeze()  # Both runs have the same IDs.
    start(again)
    Path("again").touch()
    start(again)
    assert requeue() == ["body"]
"""


@pytest.fixture
def site(tmp_path):
    return Site(tmp_path)


@pytest.fixture(scope="module")
def results_package(tmp_path_factory):
    place = tmp_path_factory.mktemp("results")
    install = ("pip", "install", "-q", "--no-deps", "--python", sys.executable, "--target", place)
    run(sys.executable, "-m", "uv", *install, "django-celery-results==2.6.0", cwd=ROOT)
    return f"import sys; sys.path.append({str(place)!r})"


@pytest.mark.long
@pytest.mark.database("sqlite")
def test_a_new_database_is_migrated_and_the_program_celery_works_on_it(site):
    site.configure('CELERY_BEAT_SCHEDULER = "celery.beat:Scheduler"')
    site.configure('CELERY_BEAT_SCHEDULE = {"a": {"task": "total", "schedule": 1, "args": [[9]]}}')
    site.run("django", "migrate")
    site.celery("call", "total", "--args", "[[7]]", "--queue", "old")
    assert "Purged 1 message " in site.celery("purge", "-f", "-Q", "old")
    task_id = site.celery("call", "total", "--args", "[[40, 2]]")
    assert "No nodes replied" in site.celery("inspect", "ping", code=os.EX_UNAVAILABLE)
    name = f"celery@{socket.gethostname()}"
    with site.running("django", "runpumps"):
        with site.running("celery", "-A", "site_app", "beat"):
            site.wait_for("total 3", "greeted", "total 9")
        assert site.celery("result", task_id) == "42"
        assert "pong" in site.celery("inspect", "ping", "-d", name)
        site.celery("inspect", "ping", "-d", "celery@another", code=os.EX_UNAVAILABLE)
        assert site.celery("status").endswith("1 node online.")
    assert "manage.py runpumps" in site.celery("worker", code=1)
    assert "no events" in site.celery("events", "--dump", code=1)


@pytest.mark.database("sqlite")
def test_the_program_celery_does_not_start_django_for_another_broker(site):
    site.configure('INSTALLED_APPS += ["missing"]; CELERY_BROKER_URL = "memory://"')
    site.configure("CELERY_RESULT_BACKEND = None")
    assert "No messages purged" in site.celery("purge", "-f")


def move_urls_to_the_app(site, **urls):
    site.configure("del CELERY_BROKER_URL, CELERY_RESULT_BACKEND")
    with (site.place / "site_app.py").open("a") as file:
        file.write(f"app.conf.update({urls})\n")


@pytest.mark.database("sqlite")
def test_celery_stays_as_it_is_if_only_its_app_names_another_broker(site):
    move_urls_to_the_app(site, broker_url="memory://")
    code = """
from celery.app import amqp, task
from django.core.management import call_command
call_command("check")
print(task.Task.replace.__module__, amqp.saferepr.__module__)
"""
    printed = site.run("django", "shell", "-v0", "-c", code)
    assert printed.splitlines()[-1] == "celery.app.task celery.utils.saferepr"


@pytest.mark.database("sqlite")
@pytest.mark.parametrize("name", ["broker_url", "result_backend"])
def test_backwave_url_that_only_the_app_names_is_refused(site, name):
    move_urls_to_the_app(site, **{"broker_url": "memory://", name: "backwave://"})
    cure = f'Add CELERY_{name.upper()} = "backwave://"'
    assert cure in site.run("django", "check", code=1)
    code = "from accounts.tasks import total; total.delay([1])"
    assert cure in site.run("django", "shell", "-c", code, code=1)


@pytest.mark.database("sqlite")
def test_refusal_names_the_setting_if_only_a_job_module_imports_celery(site):
    move_urls_to_the_app(site, broker_url="backwave://")
    (site.place / "accounts" / "__init__.py").write_text("")
    (site.place / "accounts" / "jobs.py").write_text("import site_app")
    code = "from accounts.tasks import total; total.delay([1])"
    assert "Add CELERY_BROKER_URL" in site.run("django", "shell", "-c", code, code=1)


@pytest.mark.parametrize("backend", ["backwave", "django-db"])
@pytest.mark.long
def test_jobs_have_a_database_of_their_own(site, postgres_server, results_package, backend):
    shop, jobs = (postgres_server.create_database(f"{each}_{backend[:6]}") for each in "ab")
    site.configure(f'DATABASES["default"] = environ.Env.db_url_config({shop!r})')
    site.configure(APART % jobs)
    if backend == "django-db":
        site.configure(results_package + DJANGO_DB)
    else:
        assert "migrate backwave`, and pass --database" in site.run("django", "migrate", code=1)
    site.run("django", "migrate", "--database", "jobs")
    site.run("django", "migrate")
    with site.running("django", "runpumps"):
        site.run("django", "shell", "-c", IN_TRANSACTION)
        site.wait_for("total 3", "greeted")


@pytest.mark.database("sqlite")
@pytest.mark.long
def test_a_requeued_member_counts_once_in_a_chord_of_django_db(site, results_package):
    site.configure(results_package + DJANGO_DB)
    site.run("django", "migrate")
    site.run("django", "shell", "-c", REQUEUED)


def test_a_worker_does_not_start_until_a_pool_is_chosen_even_without_the_checks(tmp_path):
    site = Site(tmp_path)
    site.run("django", "migrate")
    site.configure("del CELERY_BROKER_TRANSPORT_OPTIONS")
    error = site.run("django", "runpumps", "--drain", "--skip-checks", code=1)
    assert 'Set "pool" in CELERY_BROKER_TRANSPORT_OPTIONS' in error
    assert not (tmp_path / "total 3").exists()
