"""Runs a program in a harness, and compares it with the reference run."""

from datetime import timedelta
from operator import itemgetter

from django.db import transaction

import backwave_django as backwave
from backwave_django.models import Job, Outcome, Workflow
from backwave_django.testing import Harness
from tests.release.durable_functions import jobs
from tests.release.durable_functions.reference import START_TIME, AmbiguousOrder, run_reference


def compare(program):
    """Return ``same``, ``refused`` or ``tie``. Raises ``AssertionError`` for any difference."""
    try:
        expected = run_reference(program)
    except AmbiguousOrder:
        return "tie"
    with transaction.atomic() as _, Harness(now=START_TIME, raises=False) as harness:
        transaction.get_connection().atomic_blocks[-1]._from_testcase = True
        jobs.effects[:], jobs.clock[:] = [], [lambda: harness.now]
        try:
            handle, answers = run_in_harness(program, harness, expected)
            ended = handle.refresh().state, handle.output
            rows = jobs.list_rows(handle)
            errors = Outcome.objects.filter(job_id=handle.id).exclude(message=None)
            error = errors.values_list("error_class", "message").last()
        finally:
            jobs.clock.clear()
            transaction.set_rollback(True)
    if program.may_be_refused and error and error[0].endswith("CannotReplay"):
        assert jobs.effects == expected.effects[: len(jobs.effects)], describe_failure(program)
        return "refused"
    assert ended == ("succeeded", expected.seen), describe_failure(
        program, error, ended, expected.seen
    )
    # Tasks that run at the same moment have no order among them.
    ordered = (lambda effects: sorted(effects, key=repr)) if program.is_async else list
    assert ordered(jobs.effects) == ordered(expected.effects), describe_failure(
        program, jobs.effects, expected.effects
    )
    assert rows == sorted(expected.rows), describe_failure(program, rows, expected.rows)
    assert answers == expected.answers, describe_failure(program, answers, expected.answers)
    return "same"


def describe_failure(program, *details):
    source = program.source(is_async=program.is_async)
    return "\n".join([source, repr({**vars(program), "lines": None}), *map(repr, details)])


def run_in_harness(program, harness, expected):
    """Enqueue the program, and perform all scripted actions that come before its end."""
    handle, answers, queue = jobs.enqueue(program, START_TIME), [], backwave.QueueHandle("default")
    for after in program.stops:
        harness.stop_next(handle.record.wire_name, after=after)
    begins, resumes = program.pause or (None, None)
    script = [
        *(
            (at, lambda name=name, value=value: answers.append(handle.send(name, value).result))
            for at, name, value in sorted(program.events)
        ),
        (begins, lambda: queue.pause(actor="ada")),
        (resumes, lambda: queue.resume(actor="ada")),
        (program.requeue_at, requeue_parts),
        (program.delete_at, lambda: delete_parts(expected.deletable)),
        (expected.ended_at, lambda: None),
    ]
    script = [step for step in script if step[0] is not None and step[0] <= expected.ended_at]
    for at, action in sorted(script, key=itemgetter(0)):
        harness.advance(START_TIME + timedelta(seconds=at) - harness.now)
        action()
    harness.run_until_idle()
    return handle, answers


def requeue_parts():
    dead = Job.objects.filter(wire_name="waits.part", state="dead_lettered")
    for job_id in dead.values_list("pk", flat=True):
        backwave.JobHandle(job_id).requeue(actor="ada")


def delete_parts(gathers):
    names = [f"waits.{kind} {name}" for kind in ("sync", "async") for name in gathers]
    Job.objects.filter(workflow__in=Workflow.objects.filter(name__in=names).values("pk")).delete()
