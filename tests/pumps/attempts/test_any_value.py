"""One bad value spoils one job: whatever a row holds or a caller passes, all others run.

Hypothesis writes rows that an ORM ``save()`` accepts, and calls the public API with values of any
kind. Then a pump works beside that, over virtual time. Each of its duties has a witness: a healthy
row that only this duty brings to its end. People look at all pages meanwhile.
"""

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import datetime, timedelta
from functools import partial
from typing import Any

import pytest
from django.db import transaction
from hypothesis import HealthCheck, Phase, given, note, settings
from hypothesis import strategies as st

from backwave_django import operations
from backwave_django.jobs.declare.registry import registry
from backwave_django.models import Job, Outcome
from backwave_django.monitor import compute_alerts
from backwave_django.monitor.jobs.explain import explain
from backwave_django.testing import Harness
from tests.support import factories as f
from tests.support.pumps.any_values import (
    ACTION_BY_NUMBER,
    FUZZ_TARGETS,
    JOB_ACTIONS,
    PYTHON_VALUES,
    RUNNABLE,
    any_job,
    call_ignoring_rejection,
    row_insertions,
    target_calls,
)
from tests.support.pumps.inspection import look
from tests.support.pumps.running import RunningNode
from tests.support.scale import IS_SCALED, SCALE
from tests.support.waiting import until

pytestmark = pytest.mark.slow

SEARCH = settings(
    max_examples=8 * SCALE,
    derandomize=not IS_SCALED,
    database=None,
    phases=(Phase.generate, *((Phase.shrink,) if IS_SCALED else ())),
    suppress_health_check=list(HealthCheck),
)
WITNESS = {"queue": "witness", **RUNNABLE}


@contextmanager
def undone() -> Iterator[None]:
    """Undo all that is written or declared inside."""
    declared = registry._by_name
    try:
        with transaction.atomic():
            yield
            transaction.set_rollback(True)
    finally:
        registry._by_name = declared
        ACTION_BY_NUMBER.clear()


def witnesses(now: datetime) -> dict[str, Callable[[], bool]]:
    """Make a row for each duty of a pump. Return what tells that the duty was done."""
    lapsed = f.LeaseFactory.create(
        job=f.JobFactory.create(state="leased", run=1, **WITNESS), expires_at=now - f.MINUTE
    ).job
    parent = f.JobFactory.create(state="succeeded", run=1, terminal_at=now)
    awaiting = f.JobFactory.create(state="awaiting", pending_parents=1, **WITNESS)
    f.DependencyFactory.create(parent=parent, child=awaiting)
    f.SettleQueueFactory.create(parent_id=parent.pk)
    late = f.JobFactory.create(queue="witness", deadline=now - f.SECOND)
    old = f.JobFactory.create(state="succeeded", terminal_at=now - timedelta(days=400))
    tick = f.ScheduleFactory.create(
        name="witness", cron=None, every_seconds=60, created_at=now, **WITNESS
    )
    due = any_job.options(queue="witness").enqueue(0).id
    has = Job.objects.filter
    return {
        "claim": partial(has(pk=due, state="succeeded").exists),
        "recover": partial(has(pk=lapsed.pk, state="succeeded").exists),
        "settle": partial(has(pk=awaiting.pk, state="succeeded").exists),
        "end late jobs": partial(has(pk=late.pk, state="expired").exists),
        "purge": lambda: not has(pk=old.pk).exists(),
        "schedule": partial(has(schedule=tick.pk, state="succeeded").exists),
    }


def ask(*, now: datetime) -> None:
    """Ask what is wrong, and why each job waits."""
    compute_alerts(clock=now)
    for job in Job.objects.only("pk"):
        assert explain(job.pk, clock=now)


@pytest.mark.django_db
def test_whatever_value_stands_anywhere_all_other_jobs_run(admin_client: Any) -> None:
    @SEARCH
    @given(st.lists(row_insertions() | target_calls(), min_size=1, max_size=12))
    def holds(acts: list[tuple[str, Callable[[], object]]]) -> None:
        with undone(), Harness(raises=False) as harness:
            for text, act in acts:
                note(text)
                call_ignoring_rejection(act)
            ask(now=harness.now)
            look(admin_client, now=harness.now)
            duties = witnesses(harness.now)
            harness.run_until_idle()
            harness.crash_pump()
            harness.advance(minutes=2)
            operations.purge(now=harness.now)
            assert [duty for duty, is_done in duties.items() if not is_done()] == []
            ask(now=harness.now)

    holds()


@pytest.mark.long
@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("place", sorted(FUZZ_TARGETS))
def test_no_value_halts_a_real_pump(place: str, caplog: Any, monkeypatch: Any) -> None:
    """Virtual time has no heartbeats, timeouts or threads that a value could break."""

    def lingers(deed: Any, value: Any, ctx: Any) -> object:
        output = deed(value, ctx)
        threading.Event().wait(0.2)  # so that a heartbeat comes
        return output

    for name, deed in JOB_ACTIONS.items():
        monkeypatch.setitem(JOB_ACTIONS, name, partial(lingers, deed))
    for value in PYTHON_VALUES:
        call_ignoring_rejection(partial(FUZZ_TARGETS[place], value))
    due = set(Job.objects.filter(queue="default").values_list("pk", flat=True))
    awaited = due if place.startswith(("a job's", "Retry", "argument")) else set()
    with RunningNode(QUEUES=["default", "witness"], POOL_SIZE=60, HEARTBEAT_INTERVAL=0.1) as node:
        awaited.add(any_job.options(queue="witness", delay=0.3).enqueue(0).id)
        ended = Outcome.objects.values_list("job_id", flat=True)
        until(lambda: awaited <= set(ended.all()) or ": halted" in caplog.text)
    ACTION_BY_NUMBER.clear()
    assert ": halted" not in caplog.text
    assert node.code == 0
