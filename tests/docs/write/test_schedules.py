from datetime import UTC, datetime
from unittest.mock import Mock, call

import pytest

from backwave_django.testing import Harness
from tests.docs.pages import Guide, assert_shows, manage

GUIDE = Guide("write/schedules.md")

# SQLite cannot migrate inside a transaction.
pytestmark = pytest.mark.django_db(transaction=True)


def test_schedules_run_after_migrate(project, mailoutbox):
    project.module("reports", exports=Mock())
    project.run(GUIDE.block("def nightly"))
    jobs = project.run(GUIDE.block("def cleanup"))
    command = GUIDE.command("migrate")
    assert_shows(command.shown, manage(command))
    with Harness(now=datetime(2025, 3, 1, 0, 30, tzinfo=UTC)) as harness:
        harness.advance(minutes=29)
        assert mailoutbox == []
        harness.advance(minutes=1)
        assert [mail.subject for mail in mailoutbox] == ["Report of 2025-03-01"]
        assert jobs.exports.delete_older_than.mock_calls == [call(30)] * 2
        assert jobs.nightly.enqueue().wait(1).state == "succeeded"
