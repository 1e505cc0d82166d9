import json
import logging
import time

import pytest
import structlog
from django.core.management import call_command

from backwave_django.models import Outcome
from backwave_django.pumps.reporting.attempt_log import JOB_LOG_FIELDS
from tests.release.docs.pages import Guide, assert_shows

GUIDE = Guide("operate/log-what-jobs-do.md")


@pytest.fixture
def lines(project, transactional_db, configure_logging, capsys):
    """Return a function that runs the guide's job with these settings, and returns its lines."""

    def run(settings):
        handle = project.run(GUIDE.block("def charge")).charge.enqueue(42)
        with configure_logging(settings.LOGGING):
            call_command("runpumps", "--drain")
        return [line for line in capsys.readouterr().err.splitlines() if str(handle.id) in line]

    yield run
    structlog.reset_defaults()


def test_each_line_has_the_id_of_its_job(project, lines):
    found = lines(project.run(GUIDE.block("JobFilter")))
    assert_shows(GUIDE.block("charging order", "text"), "\n".join(found))


def test_structlog_writes_json_with_all_fields(project, lines):
    project.run(GUIDE.block("JobFilter"))
    own, ours = map(json.loads, lines(project.run(GUIDE.block("structlog.configure"))))
    assert (own["event"], own["job_type"]) == ("charging order 42", "orders.charge")
    assert own.keys() & ours.keys() >= set(JOB_LOG_FIELDS)


def test_threads_store_their_lines_without_addresses(
    project, transactional_db, configure_logging, monkeypatch
):
    monkeypatch.setattr(logging.getLogger("backwave.stored_logs"), "filters", [])
    project.run(GUIDE.block("JobFilter"))
    settings = project.run(GUIDE.block("def hide_addresses"))
    project.run(GUIDE.block("def charge"))
    project.run(GUIDE.block("def print_labels")).print_labels.enqueue(["ada@example.com"])
    with configure_logging(settings.LOGGING):
        call_command("runpumps", "--drain")
    assert Outcome.objects.get().log.endswith("printing the label of order <email>")


def test_long_line_of_hex_is_redacted_quickly(project):
    project.run(GUIDE.block("JobFilter"))
    settings = project.run(GUIDE.block("def hide_addresses"))
    record = logging.makeLogRecord({"msg": "0f" * 30_000 + " for ada@example.com"})
    start = time.thread_time()
    settings.hide_addresses(record)
    assert time.thread_time() - start < 1
    assert record.msg == "0f" * 30_000 + " for <email>"
