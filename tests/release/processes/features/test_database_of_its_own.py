"""Jobs in another database than the project's data and its users."""

import pytest

from backwave_django.models import Job, OperatorAction, Outcome
from tests.release.processes.app.jobs import noop
from tests.support.factories import ScheduleFactory
from tests.tools.admin_tour import pages
from tests.tools.admin_tour.incident import Incident

ENQUEUE = """
import backwave_django as backwave
from django.db import transaction
from tests.release.processes.app.jobs import noop
for using, how in (("default", "enqueue"), ("default", "on_commit"), ("jobs", "enqueue")):
    for rollback in (True, False):
        with transaction.atomic(using=using):
            keyed = noop.options(unique=f"{using} {how} {rollback}", if_duplicate="reject")
            getattr(keyed, how)()
            transaction.set_rollback(rollback, using=using)
"""
VISIT = """
from django.contrib.auth.models import Permission, User
from django.test import Client
from backwave_django.admin.base.actions import NEWEST_LOG_ID_FIELD
user, client = User.objects.create_user("maria", is_staff=True), Client()
user.user_permissions.set(Permission.objects.all())
client.force_login(user)
for url in {shown}:
    assert client.get(url).status_code == 200, url
for url in {asked}:
    form = {{NEWEST_LOG_ID_FIELD: "999999999", "reason": "a test"}}
    assert client.post(url, form).status_code < 400, url
user.delete()
"""


@pytest.fixture
def manage(runner, tmp_path):
    environ = {
        "DJANGO_SETTINGS_MODULE": "tests.release.processes.app.separate_database_settings",
        "FIELD_SHOP": str(tmp_path / "shop.sqlite3"),
    }

    def run(*arguments: str) -> str:
        process = runner.manage(*arguments, environ=environ)
        assert process.wait() == 0, process.log
        return process.log

    run("migrate")
    run("migrate", "--database", "jobs")
    return run


@pytest.mark.not_on_pool("starts no worker")
def test_only_the_transaction_of_the_jobs_database_takes_an_enqueue_back(manage):
    manage("shell", "-c", ENQUEUE)
    assert set(Job.objects.values_list("unique_key", flat=True)) == {
        "default enqueue True",
        "default enqueue False",
        "default on_commit False",
        "jobs enqueue False",
    }


WARN = """
import logging
from django.db import transaction
from tests.release.processes.app.jobs import noop
lines, handler = [], logging.Handler()
handler.emit = lambda record: lines.append(record.getMessage())
logging.getLogger("backwave.job").addHandler(handler)
noop.enqueue()
with transaction.atomic():
    noop.on_commit()
with transaction.atomic(using="jobs"):
    noop.enqueue()
assert lines == [], lines
with transaction.atomic():
    noop.enqueue()
    noop.enqueue()
(line,) = lines
assert "in a transaction on the database 'default'" in line, line
"""


@pytest.mark.not_on_pool("starts no worker")
def test_an_enqueue_in_a_transaction_of_another_database_is_warned_of_once(manage):
    manage("shell", "-c", WARN)


@pytest.mark.long
def test_pumps_and_commands_use_the_jobs_database(manage):
    handle = noop.enqueue()
    ScheduleFactory.create(wire_name=noop.wire_name, owner=None)
    manage("backwave_why", str(handle.id))
    manage("backwave_preflight")
    manage("runpumps", "--group", "field", "--drain")
    assert handle.refresh().state == "succeeded"
    for command in ("metrics", "failures", "purge", "doctor", "status"):
        manage(f"backwave_{command}")


@pytest.mark.long
@pytest.mark.not_on_pool("starts no worker")
def test_staff_use_every_page_of_the_admin(manage):
    Incident()
    shown = (
        pages.list_urls() | pages.detail_urls() | pages.search_urls() | pages.confirmation_urls()
    )
    del shown["order"]
    asked = list(pages.confirmation_urls().values())
    before = OperatorAction.objects.count()
    manage("shell", "-c", VISIT.format(shown=list(shown.values()), asked=asked))
    assert OperatorAction.objects.count() > before + 5


WAIT_IN_TRANSACTION = """
import backwave_django as backwave
from backwave_django.testing import Harness
from django.db import transaction
@backwave.job("apart.reserve")
@transaction.atomic(using="default")
def reserve():
    backwave.current().remember("reserve", int)
with Harness(raises=False) as harness:
    reserve.enqueue()
    harness.run_until_idle()
"""


@pytest.mark.not_on_pool("starts no worker")
def test_step_in_a_transaction_on_another_database_is_refused(manage):
    manage("shell", "-c", WAIT_IN_TRANSACTION)
    assert "a transaction is open on 'default'" in Outcome.objects.get().message


WRITE_IN_CHECKPOINT = """
import backwave_django as backwave
from django.contrib.auth.models import Group
from backwave_django.testing import Harness
@backwave.job("apart.write")
def write():
    with backwave.current().checkpoint("end"):
        Group.objects.create(name="staff")
@backwave.job("apart.atomic", atomic=True)
def write_atomically(name):
    Group.objects.create(name=name)
with Harness() as harness:
    write.enqueue()
    write_atomically.enqueue_many([("one",), ("two",)])
    harness.run_until_idle()
"""


@pytest.mark.not_on_pool("starts no worker")
def test_checkpoint_or_atomic_job_that_writes_to_another_database_is_logged(manage):
    log = manage("shell", "-c", WRITE_IN_CHECKPOINT)
    assert "a checkpoint wrote to the database 'default'" in log
    assert log.count("apart.atomic: an atomic job wrote to the database 'default'") == 1
