"""``operations.delete``."""

import threading

import pytest
from django.db import connection

import backwave_django as backwave
from backwave_django import operations
from backwave_django.core.groups import PumpStopConditions
from backwave_django.models import Job, Lease
from backwave_django.testing import Harness
from tests.support.pumps.running import RunningNode
from tests.support.waiting import PATIENCE_SECONDS, until


def test_unfinished_job_and_its_parts_are_deleted_only_on_request(db):
    @backwave.job("deletion.part")
    def part(): ...

    @backwave.job("deletion.whole")
    def whole(ctx=backwave.context()):
        ctx.gather("parts", [part.options(delay=60).s()])

    with Harness() as harness:
        jobs = [whole.enqueue(), part.enqueue()]
        harness.run_until_idle()
        assert [each.result for each in operations.delete(jobs, actor="a")] == ["refused", "done"]
        answers = operations.delete(jobs, unfinished=True, with_parts=True, actor="a")
    assert [each.result for each in answers] == ["done", "gone"]
    assert not Job.objects.exists()


@pytest.mark.slow
@pytest.mark.django_db(transaction=True)
def test_no_job_in_line_starts_and_the_running_one_keeps_its_lease():
    started, gate = [], threading.Event()

    @backwave.job("deletion.send", unique=lambda line: line, if_duplicate="wait")
    def send(line):
        started.append(line)
        gate.wait(PATIENCE_SECONDS)

    running = send.enqueue("busy")
    waiting = [send.enqueue("busy"), send.options(delay=3600).enqueue("long")]
    waiting += send.enqueue_many([("long",)] * 600)
    with RunningNode():
        until(lambda: started)
        first, *others = operations.delete([running, *waiting], unfinished=True, actor="a")
        leased = list(Lease.objects.values_list("job_id", flat=True))
        gate.set()
        running.wait(PATIENCE_SECONDS)
    assert (first.result, {each.result for each in others}) == ("requested", {"done"})
    assert "call delete again" in first.detail
    assert (started, leased) == (["busy"], [running.id])
    assert operations.delete(running, unfinished=True, actor="a")[0].result == "done"


@pytest.mark.slow
@pytest.mark.database("postgresql", "mysql")
@pytest.mark.django_db(transaction=True)
def test_no_job_of_a_later_batch_starts_while_the_first_is_cancelled():
    started, has_claimed = [], []
    jobs = backwave.job("deletion.due")(lambda: started.append(1)).enqueue_many([()] * 510)

    def claim_at_first_write(execute, sql, *arguments):
        if sql.startswith("INSERT") and not has_claimed:
            has_claimed.append(True)
            with RunningNode(stop=PumpStopConditions(once=True)) as node:
                node.join()
        return execute(sql, *arguments)

    with connection.execute_wrapper(claim_at_first_write):
        answers = operations.delete(jobs, unfinished=True, actor="a")
    assert (has_claimed, started) == ([True], [])
    assert {(each.result, each.detail) for each in answers} == {("done", "")}
