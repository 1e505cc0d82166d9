"""The last log lines of running attempts reach their leases."""

import logging

import pytest

import backwave_django as backwave
from backwave_django.models import Lease
from backwave_django.pumps.reporting.progress import MAX_ATTEMPTS_PER_HEARTBEAT, ProgressBuffer
from tests.support.factories import uuid7
from tests.support.pumps.running import RunningNode
from tests.support.waiting import until

LAST = Lease.objects.filter(log__endswith="row 599")


@backwave.job("last_lines.chatty")
def chatty() -> str | None:
    for number in range(600):
        logging.getLogger(__name__).warning("row %d", number)
    until(LAST.exists)
    return LAST.get().log


@pytest.mark.django_db(transaction=True)
def test_lease_has_the_last_ten_lines_however_many_there_were():
    with RunningNode(HEARTBEAT_INTERVAL=0.2):
        handle = chatty.enqueue()
        until(lambda: handle.refresh().state == "succeeded")
    assert [int(line[-3:]) for line in str(handle.output).splitlines()] == list(range(590, 600))


def test_heartbeat_takes_a_bounded_number_of_logs_and_none_of_ended_attempts():
    board = ProgressBuffer()
    for number in range(MAX_ATTEMPTS_PER_HEARTBEAT + 2):
        board.set_log_lines(uuid7(number), ["a", "b"])
    assert len(board.take_logs()) == MAX_ATTEMPTS_PER_HEARTBEAT
    board.forget(uuid7(MAX_ATTEMPTS_PER_HEARTBEAT))
    assert board.take_logs() == ((uuid7(MAX_ATTEMPTS_PER_HEARTBEAT + 1), "a\nb"),)
