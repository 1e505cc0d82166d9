"""Running atomic jobs, and reading what they have left."""

from datetime import timedelta
from typing import Any

from django.contrib.auth.models import Group

import backwave_django as backwave
from backwave_django.core.groups import PumpStopConditions
from backwave_django.models import Outcome
from backwave_django.pumps.node.shutdown import EXIT_DRAINED
from tests.support.pumps.running import RunningNode
from tests.support.pumps.shared_state import BEGUN, GO

DRAIN = PumpStopConditions(when_idle=True)
AT_ONCE = backwave.Retry(max_attempts=2, initial=timedelta(0), maximum=timedelta(0), jitter=0)
ATOMIC: dict[str, Any] = {"atomic": True, "retry": AT_ONCE}


@backwave.job("atomic.wait", **ATOMIC)
def wait(ctx: backwave.JobContext = backwave.context()) -> int:
    """Write, and then wait on the first run only."""
    run = Outcome.objects.filter(job_id=ctx.job_id).count() + 1
    Group.objects.create(name=f"run {run}")
    BEGUN.set()
    if run == 1:
        GO.wait(60)
    return run


def drained(**settings: Any) -> None:
    """Run all that is due, and what that makes due."""
    with RunningNode(stop=DRAIN, POOL_SIZE=1, **settings) as running:
        assert running.join() == EXIT_DRAINED


def names() -> set[str]:
    return set(Group.objects.values_list("name", flat=True))


def kinds(handle: backwave.JobHandle) -> list[str]:
    rows = Outcome.objects.filter(job_id=handle.id).order_by("id")
    return list(rows.values_list("kind", flat=True))
