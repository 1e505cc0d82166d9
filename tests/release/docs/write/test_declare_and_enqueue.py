from datetime import timedelta

import pytest
from asgiref.sync import async_to_sync
from django.db import transaction

from tests.release.docs.pages import Guide, assert_shows, manage

GUIDE = Guide("write/declare-and-enqueue.md")


@pytest.fixture
def place_order(project):
    project.run(GUIDE.block("def send_receipt"))
    return project.run(GUIDE.block("def place_order")).place_order


@pytest.mark.django_db(transaction=True)
def test_pump_sends_a_receipt_for_the_committed_order(place_order, customer, mailoutbox, caplog):
    with transaction.atomic():
        place_order(customer.pk, "A-1")
        transaction.set_rollback(True)
    place_order(customer.pk, "A-2")
    command = GUIDE.command("runpumps")
    manage(command)
    assert [(mail.subject, mail.to) for mail in mailoutbox] == [
        ("Receipt for order A-2", [customer.email])
    ]
    assert_shows(command.shown.partition("INFO ")[2], caplog.text)


@pytest.mark.usefixtures("place_order")
def test_other_ways_to_enqueue(project, harness):
    project.run(GUIDE.block("enqueue_many"))
    waiting = [(job.due_at - harness.now, job.priority) for job in harness.enqueued()]
    assert waiting == [(timedelta(0), 0)] * 4 + [(timedelta(hours=1), 10)]


@pytest.mark.usefixtures("place_order")
def test_delay_due_time_and_deadline(project, harness):
    tomorrow = project.run(GUIDE.block("due_at=tomorrow")).tomorrow
    assert [(job.due_at, job.deadline) for job in harness.enqueued()] == [
        (harness.now + timedelta(seconds=30), None),
        (tomorrow, tomorrow + timedelta(hours=2)),
    ]


@pytest.mark.usefixtures("place_order")
def test_async_view_saves_the_order_with_its_job(project, harness, customer, rf, mailoutbox):
    view = project.run(GUIDE.block("async def checkout")).checkout
    assert async_to_sync(view)(rf.post("/", {"number": "A-3"}), customer.pk).status_code == 200
    harness.run_until_idle()
    assert [mail.subject for mail in mailoutbox] == ["Receipt for order A-3"]


def test_job_takes_a_model(project, harness):
    jobs = project.run(GUIDE.block("class Options"))
    assert jobs.split.enqueue("abc", jobs.Options(chunk_size=2)).wait(1).output == ["ab", "c"]
