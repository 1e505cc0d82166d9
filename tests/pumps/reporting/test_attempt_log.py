"""What pumps tell about attempts: log lines with fields, and counts."""

import io
import json
import logging
import subprocess
import sys
import time
from datetime import timedelta

import pytest
import structlog
from django.utils.log import AdminEmailHandler

import backwave_django as backwave
from backwave_django.core.driver.commands import CancelReason
from backwave_django.core.lifecycle.attempt_counts import ALL_TIME, UNKNOWN_TYPE
from backwave_django.core.lifecycle.outcomes import OutcomeKind
from backwave_django.core.lifecycle.stacks import StackSample
from backwave_django.models import AttemptCount, Job, Pump
from backwave_django.pumps.attempts.assignment import Assignment
from backwave_django.pumps.joblog import JobFilter
from backwave_django.pumps.reporting.attempt_log import (
    JOB_LOG_FIELDS,
    MAX_LOG_LINES_PER_SECOND,
    AttemptEnd,
    AttemptLogger,
)
from backwave_django.pumps.reporting.counts import AttemptCounter
from backwave_django.store import default_store
from backwave_django.testing import Harness
from tests.support.builders import T0
from tests.support.pumps.attempts import AttemptHarness, build_leased_job
from tests.support.pumps.running import RunningNode
from tests.support.waiting import until


@backwave.job("activity.pack", retry=backwave.Retry(max_attempts=1))
async def pack(boxes: int = 1) -> None:
    logging.getLogger("shop").info("packing", extra={"order": 7})
    if not boxes:
        raise ValueError("no boxes")


ENDS = {"succeeded", "dead_lettered"}


class JsonFormatter(logging.Formatter):
    def format(self, record):
        return json.dumps({name: str(value) for name, value in vars(record).items()})


def structlog_formatter():
    """As the page about logs has it."""
    return structlog.stdlib.ProcessorFormatter(
        processors=[
            structlog.stdlib.ExtraAdder(),
            structlog.stdlib.ProcessorFormatter.remove_processors_meta,
            structlog.processors.format_exc_info,
            structlog.processors.JSONRenderer(default=str),
        ],
    )


@pytest.fixture(params=[JsonFormatter, structlog_formatter])
def lines(request):
    """The lines of a handler that writes JSON, as a function that reads them."""
    sink = io.StringIO()
    handler = logging.StreamHandler(sink)
    handler.setFormatter(request.param())
    handler.addFilter(JobFilter())
    root = logging.getLogger()
    before = root.level
    root.addHandler(handler)
    root.setLevel("INFO")
    yield lambda: [json.loads(line) for line in sink.getvalue().splitlines()]
    root.removeHandler(handler)
    root.setLevel(before)


@pytest.mark.django_db(transaction=True)
def test_log_lines_of_a_job_function_name_their_job(lines):
    handle = pack.enqueue()
    Job.objects.update(trace=f"00-{'a' * 32}-{'b' * 16}-01")
    with RunningNode():
        until(lambda: handle.refresh().state == "succeeded")
        until(lambda: "activity.pack" in str(lines()[-1]))
    pump = Pump.objects.get()
    expected = [str(handle.id), "activity.pack", "default", "1", "test", str(pump.pk), "a" * 32]
    found = [line for line in lines() if line.get("job_id") == str(handle.id)]
    assert [[str(line[name]) for name in JOB_LOG_FIELDS] for line in found] == [expected] * 2
    assert [str(line.get("order")) for line in found] == ["7", "None"]


def test_a_busy_pump_logs_the_first_lines_of_a_second_and_counts_the_rest(caplog):
    caplog.set_level("INFO", logger="backwave.job")
    attempt_logger, many = AttemptLogger(), 10 * MAX_LOG_LINES_PER_SECOND
    end = AttemptEnd(build_leased_job("activity.pack"), OutcomeKind.SUCCEEDED, T0, T0)
    began = int(time.perf_counter())
    for _ in range(many):
        attempt_logger.on_attempt_ended(end)
    until(lambda: int(time.perf_counter()) > began + 1)
    attempt_logger.log_suppressed_count()
    attempt_logger.log_suppressed_count()
    said = [record.getMessage() for record in caplog.records]
    single = [line for line in said if "succeeded" in line]
    left_out = [int(line.split()[0]) for line in said if "more jobs" in line]
    assert len(single) + sum(left_out) == many
    assert len(single) <= 2 * MAX_LOG_LINES_PER_SECOND


def test_email_about_a_timeout_has_the_stack_only_in_its_body(caplog, settings, mailoutbox):
    settings.ADMINS = ["ada@example.com"]
    assignment = Assignment(build_leased_job(pack, spent=2))
    assignment.sample = StackSample('  File "bank.py", line 7, in pay\n    recv(\x1b)\n', T0)
    AttemptHarness().attempts.notify_timed_out(assignment)
    (record,) = caplog.records
    AdminEmailHandler().handle(record)
    (email,) = mailoutbox
    assert email.subject.endswith("ran 0.00 s")
    assert '\n  File "bank.py", line 7, in pay\n    recv(\\x1b)' in email.body


def test_every_way_to_end_is_one_line_and_one_count(caplog):
    caplog.set_level("INFO", logger="backwave.job")
    tally = AttemptCounter()
    bench = AttemptHarness(observers=(tally,))
    bench.run(pack)
    bench.run(pack, 0, spent=2)
    bench.run("activity.nowhere")
    bench.run(pack, payload="no json")
    late = Assignment(build_leased_job(pack))
    bench.attempts.notify_timed_out(late)
    bench.attempts.notify_timed_out(Assignment(build_leased_job(pack, spent=2)))
    late.signals.cancel(CancelReason.TIMEOUT)
    bench.attempts.run(late)  # its end was told already
    drained = Assignment(build_leased_job(pack))
    drained.signals.notify_shutdown(timedelta(0))
    bench.attempts.run(drained)
    said = {record.getMessage().split(") ")[1].split(":")[0] for record in caplog.records}
    assert said == {
        "succeeded",
        "failed on attempt 3, no further attempt",
        "was released without using an attempt",
        "could not be decoded",
        "exceeded its timeout",
        "exceeded its timeout, no further attempt",
        "was released",
    }
    counts = {(count.key.kind, count.key.wire_name): count.number for count in tally.take()}
    assert counts == {
        ("succeeded", "activity.pack"): 1,
        ("failed", "activity.pack"): 1,
        ("unroutable", UNKNOWN_TYPE): 1,
        ("undecodable", "activity.pack"): 1,
        ("timed_out", "activity.pack"): 2,
        ("released", "activity.pack"): 1,
    }


@pytest.mark.django_db(transaction=True)
def test_counts_of_all_pumps_add_up_and_outlive_their_periods():
    for _ in range(2):
        begun = [pack.enqueue(), pack.enqueue(0)]
        with RunningNode():
            until(lambda: {each.refresh().state for each in begun} == ENDS)  # noqa: B023
    rows = AttemptCount.objects.order_by("kind")
    totals = rows.filter(period=ALL_TIME)
    assert sum(totals.filter(kind="succeeded").values_list("number", flat=True)) == 2
    assert sum(totals.filter(kind="failed").values_list("number", flat=True)) == 2
    assert sum(rows.exclude(period=ALL_TIME).values_list("number", flat=True)) == 4
    store = default_store()
    store.purge(limit=10, now=store.clock() + timedelta(days=8))
    assert not rows.exclude(period=ALL_TIME).exists()
    assert sum(totals.values_list("number", flat=True)) == 4


def test_logging_setting_with_the_filter_disables_none_of_our_loggers():
    code = """
import logging, django
from django.conf import settings
filters = {"job": {"()": "backwave_django.pumps.joblog.JobFilter"}}
apps = ["django.contrib.auth", "django.contrib.contenttypes", "backwave_django"]
settings.configure(LOGGING={"version": 1, "filters": filters}, INSTALLED_APPS=apps)
django.setup()
print(*(logging.getLogger(f"backwave{name}").disabled for name in ("", ".job", ".pump")))
"""
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, check=True)
    assert done.stdout.split() == [b"False"] * 3


@pytest.mark.parametrize(("deadline", "attempts"), [(3, 1), (20, 2)])
def test_no_retry_is_announced_for_after_the_deadline(db, caplog, deadline, attempts):
    with Harness(raises=False):
        job = pack.options(max_attempts=8, deadline=deadline).enqueue(0).wait(3600)
    assert job.state == "dead_lettered"
    assert caplog.text.count("next attempt in") == attempts - 1
    assert f"attempt {attempts}, its deadline passes before the next attempt" in caplog.text


def test_retry_is_announced_if_progress_has_removed_the_deadline(db, caplog):
    @backwave.job("activity.label")
    def label(ctx=backwave.context()):
        ctx.remember("number", int)
        if ctx.attempt == 1:
            raise OSError

    with Harness(raises=False):
        assert label.options(deadline=3).enqueue().wait(60).state == "succeeded"
    assert "next attempt in" in caplog.text
