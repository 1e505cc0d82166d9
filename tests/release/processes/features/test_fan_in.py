"""A job starts when its parents have ended, although the regular sweep is an hour away."""

import json

import pytest
from django.db import transaction

import backwave_django as backwave
from backwave_django.core.bounds import MAX_SETTLED_IN_REPORT
from backwave_django.models import Job, Pump, SettleQueue
from tests.release.processes.app import jobs, parts

LONG_ON_SERVERS = (pytest.mark.long, pytest.mark.database("postgresql", "mysql"))


def start_workers(runner, count=1, **settings):
    environ = {"FIELD_PARTS": "1", "FIELD_BACKWAVE": json.dumps(settings)}
    for _ in range(count):
        runner.runpumps(environ=environ, MAINTENANCE_INTERVAL=3600)
    runner.until(lambda: Pump.objects.count() == count)
    for _ in range(3):  # The first round of maintenance ends meanwhile.
        await_success(runner, jobs.noop.enqueue())


def await_success(runner, handle):
    runner.until(Job.objects.filter(pk=handle.id, state="succeeded").exists)


@pytest.mark.parametrize("workers", [1, pytest.param(3, marks=LONG_ON_SERVERS)])
def test_gathers_and_joins_of_quick_parts_finish(runner, workers):
    start_workers(runner, workers)
    for atomic in [False, True] * workers:
        await_success(runner, parts.gather_parts.enqueue(atomic=atomic))
        calls = [(parts.atomic_part if atomic else parts.plain_part).s() for _ in range(10)]
        backwave.chain(backwave.parallel(calls), jobs.noop.s()).enqueue()
        runner.until(lambda: not Job.objects.exclude(state="succeeded").exists())


@pytest.mark.database("postgresql", "mysql")
@pytest.mark.parametrize(
    ("part", "hints"),
    [(parts.plain_part, False), (parts.isolated_part, True)],
    ids=["without notifications", "own process"],
)
def test_a_locked_child_starts_once_it_is_free(runner, part, hints):
    start_workers(runner, HINTS=hints)
    with transaction.atomic():
        gate = jobs.until.enqueue(str(runner.gate))
        parent = part.options(after=[gate]).enqueue()
        child = jobs.noop.options(after=[parent]).enqueue()
    rows, seen = SettleQueue.objects.filter(parent_id=parent.id), set()

    def was_skipped_repeatedly():
        seen.update(rows.values_list("pk", flat=True))
        return len(seen) > 4

    with transaction.atomic():
        Job.objects.select_for_update().get(pk=child.id)
        runner.open_gate()
        runner.until(was_skipped_repeatedly)
    await_success(runner, child)


@pytest.mark.database("postgresql")
@pytest.mark.parametrize("options", [{}, {"delay": 0.01}], ids=["due", "delayed"])
def test_a_join_starts_if_its_parent_ended_before_the_commit(runner, options):
    start_workers(runner)
    parent = jobs.until.enqueue(str(runner.gate))
    with transaction.atomic():
        child = jobs.noop.options(after=[parent], **options).enqueue()
        runner.open_gate()
        await_success(runner, parent)
    await_success(runner, child)


@pytest.mark.long
def test_more_children_than_one_report_settles_are_scheduled(runner):
    start_workers(runner, HINTS=False)
    parent = jobs.until.enqueue(str(runner.gate))
    children = jobs.noop.options(after=[parent], queue="other")
    children.enqueue_many([()] * (3 * MAX_SETTLED_IN_REPORT + 1))
    runner.open_gate()
    runner.until(lambda: not Job.objects.filter(state="awaiting").exists())
