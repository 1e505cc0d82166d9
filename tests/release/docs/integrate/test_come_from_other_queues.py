"""The examples. tests/release/docs/integrate/test_queue_guides.py runs the calls in the tables."""

import re
from datetime import UTC, datetime

import pytest

import backwave_django as backwave
from backwave_django.conf import get_config
from backwave_django.store import default_store
from backwave_django.store.declared_schedules import sync_schedules
from backwave_django.testing import Harness
from tests.release.docs.pages import Guide, manage

GUIDE = Guide("integrate/come-from-other-queues.md")


def test_pumps_run_the_moved_function(project, transactional_db):
    handle = project.run(GUIDE.block("def send")).send.enqueue(1)
    manage(GUIDE.command("runpumps"), "--drain")
    assert handle.refresh().output == "sent order 1"


def translation(old):
    """Return the code that the guide gives for a call of the old queue."""
    return re.search(rf"(?m)^\| `{re.escape(old)}.*?` \| `(.*?)`", GUIDE.text)[1]


def test_the_settings_keep_the_old_workers_and_attempts(project, settings):
    settings.BACKWAVE = project.run(GUIDE.block("POOL_SIZE")).BACKWAVE
    group = get_config().group("default")
    assert (group.pool_size, group.retry.max_attempts) == (2, 1)


@pytest.mark.parametrize("old", ["@db_periodic_task", "@app.periodic"])
def test_a_nightly_task_keeps_its_hour_in_utc(project, settings, transactional_db, old):
    settings.TIME_ZONE = "Asia/Tokyo"
    code = f"# shop/jobs.py\n@{translation(old)}\n@backwave.job('n')\ndef nightly(): ...\n"
    project.run(code, backwave=backwave)
    with Harness(now=datetime(2030, 1, 1, 1, 30, tzinfo=UTC)) as harness:
        sync_schedules(default_store(), now=harness.now)
        assert harness.advance(hours=1) == 1


def test_a_job_is_found_by_the_id_that_its_caller_chose(project, db):
    names = {"send": project.run(GUIDE.block("def send")).send, "backwave": backwave}
    enqueue = translation('queue.enqueue(send, 1, job_id="sync-7", unique')
    first, second = (eval(enqueue, names) for _ in range(2))  # noqa: S307 - our own documentation
    (found,) = eval(translation('Job.fetch("sync-7"'), names)  # noqa: S307 - as above
    assert (found.id, second.id, second.created) == (first.id, first.id, False)
