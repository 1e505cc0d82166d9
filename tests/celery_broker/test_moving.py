"""The steps of the guide Migrating from Celery, on a project that has tasks in a real Redis."""

import ast
import subprocess
import sys
from contextlib import closing

import pytest

from tests.release.docs.pages import Guide
from tests.release.message_brokers.brokers import Redis
from tests.support.celery.site import Site
from tests.support.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.database("sqlite")]
GUIDE = Guide("integrate/come-from-celery.md")

OLD = """
CELERY_BROKER_URL = CELERY_RESULT_BACKEND = %r
CELERY_BROKER_TRANSPORT_OPTIONS = {
    "global_keyprefix": "shop:", "priority_steps": list(range(10)), "sep": "/",
    "visibility_timeout": 1,
}
"""
TASKS = """
import time

@shared_task(name="held", acks_late=True)
def held():
    Path("holding").touch()
    while not Path("released").exists():
        time.sleep(0.02)
    note(text="held")
"""
#: As Mayan EDMS does, in an app that comes before ours.
PROBE = """
from django.apps import AppConfig
from site_app import app

class Config(AppConfig):
    name = "accounts"

    def ready(self):
        app.connection().ensure_connection(timeout=0.1).release()
        app.backend.set(key="probe", value="test")
        app.backend.delete(key="probe")
"""
TAKEN = """
from accounts.tasks import held, note
note.apply_async(kwargs={"text": "eta"}, countdown=6)
held.delay()
"""
WAITING = """
from accounts.tasks import note
note.apply_async(kwargs={"text": "plain"})
note.apply_async(kwargs={"text": "low"}, priority=7)
(note.si(text="first") | note.si(text="second")).delay()
note.apply_async(kwargs={"text": "mail"}, queue="mail", priority=2)
"""


@pytest.fixture
def site(tmp_path):
    return Site(tmp_path)


@pytest.fixture
def broker(tmp_path_factory):
    if not Redis.program:
        pytest.skip("needs the program redis-server")
    with closing(Redis(tmp_path_factory.mktemp("redis"))) as server:
        server.start()
        yield server


def notes(site):
    return (site.place / "notes").read_text().split() if (site.place / "notes").exists() else []


def left(site, broker):
    """Return the keys that the guide's script prints."""
    (site.place / "left_in_redis.py").write_text(GUIDE.block("left_in_redis"))
    lines = site.run("left_in_redis", broker.url).splitlines()
    return {ast.literal_eval(line.rpartition(" ")[0]) for line in lines}


def old_worker(site, queues):
    site.environ["DJANGO_SETTINGS_MODULE"] = "settings_old"
    options = ("-P", "threads", "-c", "2", "--without-mingle", "--without-gossip")
    return site.running("celery", "-A", "site_app", "worker", "-Q", queues, *options)


def finish(site, queues, expected):
    """Follow steps 4 and 5."""
    with old_worker(site, queues) as worker:
        until(lambda: expected <= set(notes(site)), what=str(expected))
        worker.terminate()
        worker.wait(60)


@pytest.mark.long
def test_the_move_leaves_no_task_in_redis(site, broker):
    import redis  # noqa: PLC0415 - only the extra dev installs it

    new = (site.place / "site_settings.py").read_text()
    (site.place / "settings_old.py").write_text(new + OLD % broker.url)
    with (site.place / "accounts/tasks.py").open("a") as file:
        file.write(TASKS)
    with old_worker(site, "celery,mail"):  # It is killed with the tasks that it has taken.
        site.run("django", "shell", "-c", TAKEN)
        site.wait_for("holding")
    site.run("django", "shell", "-c", WAITING)
    (site.place / "released").touch()

    site.environ["DJANGO_SETTINGS_MODULE"] = "site_settings"
    site.run("django", "migrate")
    with site.running("django", "runpumps"), closing(redis.Redis.from_url(broker.url)) as client:
        site.wait_for("total 3")
        assert left(site, broker) == {"shop:celery", "shop:celery/7", "shop:mail/2", "shop:unacked"}
        taken = client.zrange("shop:unacked_index", -1, -1, withscores=True)[0][1]
        until(lambda: client.time()[0] > taken + 1, what="the visibility timeout")
        client.delete("shop:unacked_mutex")  # A killed worker may hold it for 5 minutes.
        expected = {"eta", "held", "plain", "low", "first", "second"}
        finish(site, "celery", expected)
        assert left(site, broker) == {"shop:mail/2"}  # The forgotten queue is noticed.
        finish(site, "celery,mail", {"mail"})
    assert (left(site, broker), set(notes(site))) == (set(), expected | {"mail"})


@pytest.mark.long
def test_an_earlier_app_may_probe_the_broker_and_the_backend(site):
    (site.place / "accounts/apps.py").write_text(PROBE)
    advice = "CELERY_RESULT_BACKEND=cache+memory://"
    assert advice in site.run("django", "migrate", code=1)
    assert advice in GUIDE.text
    site.environ.update([advice.split("=")])
    site.run("django", "migrate")
    del site.environ["CELERY_RESULT_BACKEND"]
    site.run("django", "check")


@pytest.mark.long
def test_new_processes_of_the_pool_do_not_repeat_the_warnings(site):
    site.configure('CELERY_BROKER_TRANSPORT_OPTIONS = {"pool": "prefork", "global_keyprefix": "a"}')
    site.configure("CELERY_WORKER_CONCURRENCY = CELERY_WORKER_MAX_TASKS_PER_CHILD = 1")
    site.run("django", "migrate")
    command = [sys.executable, "-m", "django", "runpumps"]
    with subprocess.Popen(
        command, cwd=site.place, env=site.environ, stderr=subprocess.PIPE, text=True
    ) as pumps:
        try:
            site.wait_for("total 3", "greeted")
        finally:
            pumps.terminate()
        assert pumps.communicate(timeout=60)[1].count("(backwave.W041)") == 1
