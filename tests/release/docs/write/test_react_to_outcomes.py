from unittest.mock import Mock

import pytest

import backwave_django as backwave
from tests.release.docs.pages import Guide

GUIDE = Guide("write/workflows.md")


@pytest.fixture
def jobs(project, harness):
    harness.raises = False
    bank = Mock(**{"reserve.return_value": "R-1", "book.side_effect": ConnectionError})
    project.module("orders", bank=bank)
    project.run(GUIDE.block("def alert"))
    return project.run(GUIDE.block("def release_reservation"))


def test_last_failure_is_reported_and_undone_once(jobs, harness, mailoutbox):
    job = jobs.charge.options(tags={"shop": "tea"}).enqueue(42)
    harness.advance(seconds=20)
    assert (jobs.bank.book.call_count, mailoutbox) == (2, [])
    harness.advance(hours=1)
    assert [mail.subject for mail in mailoutbox] == GUIDE.block("failed", "text").splitlines()
    jobs.bank.release.assert_called_once_with(42, "R-1")
    (alert,) = backwave.find_jobs(type="orders.alert")
    assert alert.record.tags.items() >= {"shop": "tea", "backwave.observes": str(job.id)}.items()


def test_reservation_of_a_requeued_job_stays(jobs, harness):
    backwave.QueueHandle("default").pause(actor="ada")
    job = jobs.charge.options(queue="critical").enqueue(42).wait(3600)
    jobs.bank.book.side_effect = None
    job.requeue(actor="ada")
    assert job.wait(1).state == "succeeded"
    backwave.QueueHandle("default").resume(actor="ada")
    assert harness.run_until_idle() == 2
    jobs.bank.release.assert_not_called()
