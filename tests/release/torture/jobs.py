"""Jobs that behave as their arguments say, and write what they did to the journal."""

import os
import signal
import threading
from collections.abc import Callable
from contextlib import suppress
from datetime import timedelta
from typing import Any

from asgiref.sync import sync_to_async
from django.contrib.auth.models import Group
from django.db import transaction

import backwave_django as backwave
from backwave_django.pumps.clock import SystemClock
from tests.release.torture.journal import Journal
from tests.release.torture.sessions import check_and_dirty_session

QUICK = backwave.Retry(
    max_attempts=3, initial=timedelta(seconds=0.1), maximum=timedelta(seconds=0.5)
)
ONCE = backwave.Retry(max_attempts=1)
TWICE = backwave.Retry(max_attempts=2, initial=timedelta(seconds=0.1))
#: The limits of ``swing`` and of other keys change while pumps run. These two do not.
GATEWAY = "torture.gateway"
GATEWAY_LIMIT = 2
CAPPED_LIMIT = 3
#: This event is never set. Job functions that ignore cancellation wait on it.
_NEVER = threading.Event()
_CONTEXT = backwave.context()
_clock = SystemClock()


def _return(_seconds: float, _ctx: backwave.JobContext) -> None:
    return


def _sleep(seconds: float, _ctx: backwave.JobContext) -> None:
    _NEVER.wait(seconds)


def _wait_for_cancel(seconds: float, ctx: backwave.JobContext) -> None:
    ctx.wait(timedelta(seconds=10 * seconds))
    ctx.raise_if_cancelled()


def _fail(_seconds: float, _ctx: backwave.JobContext) -> None:
    raise ValueError("as it was told to")


def _flaky(_seconds: float, ctx: backwave.JobContext) -> None:
    if ctx.attempt == 1:
        raise ValueError("only this time")


def _give_up(_seconds: float, _ctx: backwave.JobContext) -> None:
    raise backwave.GiveUp("no use")


def _cancel(_seconds: float, _ctx: backwave.JobContext) -> None:
    raise backwave.Cancelled("no need")


def _snooze(_seconds: float, ctx: backwave.JobContext) -> None:
    if ctx.lease_token == 1:
        raise backwave.Snooze(timedelta(seconds=1))


def _exit(_seconds: float, ctx: backwave.JobContext) -> None:
    if ctx.attempt == 1:
        raise SystemExit(1)


def _query(_seconds: float, _ctx: backwave.JobContext) -> None:
    Group.objects.count()


def _dirty_session(_seconds: float, ctx: backwave.JobContext) -> None:
    check_and_dirty_session(ctx.job_id.int + ctx.lease_token)


def _enqueue_follow_up(seconds: float, ctx: backwave.JobContext) -> None:
    """Enqueue one more job in the job function's own transaction."""
    label = f"{ctx.job_id}>{ctx.lease_token}"
    journal = Journal.current()
    journal.write("enqueue.asked", label=label, act="return")
    with transaction.atomic():
        Group.objects.count()
        handle = work.options(tags={"label": label}).enqueue("return", seconds)
    journal.write("enqueue.committed", label=label, job=handle.id, created=handle.created)


def _write_checkpoints(_seconds: float, ctx: backwave.JobContext) -> None:
    """Pay once, then write rows in checkpoints. The rows are jobs, whose labels must be unique."""
    journal = Journal.current()
    ctx.remember("charge", journal.write, "charge.asked", job=ctx.job_id)
    journal.write("charge.kept", job=ctx.job_id)
    for chunk in ctx.chunks(range(3), size=1):
        with chunk as rows:
            for row in rows:
                label = f"{ctx.job_id}#{row}"
                journal.write("enqueue.asked", label=label, act="return")
                work.options(tags={"label": label}).enqueue("return", 0.0)


def _wait(seconds: float, ctx: backwave.JobContext) -> None:
    """Sleep, gather two jobs, and wait for an event that a client may send."""
    journal, job = Journal.current(), ctx.job_id
    journal.write("wait.began", job=job)
    began = ctx.remember("began", lambda: _clock.now().timestamp())
    ctx.snooze("pause", 1 + seconds)
    journal.write("wait.slept", job=job, early=began + 1 + seconds - _clock.now().timestamp())
    labels = [f"{job}#{act}" for act in ("flaky", "give_up")]
    for label in labels:
        journal.write("enqueue.asked", label=label, act="return")
    calls = (
        work.options(tags={"label": part_label}).s(part_label.partition("#")[2], 0.0)
        for part_label in labels
    )
    journal.write("wait.gathered", job=job, states=[p.state for p in ctx.gather("parts", calls)])
    try:
        value = ctx.wait_for("go", timeout=2)
    except backwave.WaitTimeout:
        value = None
    journal.write("wait.answered", job=job, value=value)


BEHAVIOURS: dict[str, Callable[[float, backwave.JobContext], None]] = {
    "return": _return,
    "sleep": _sleep,
    "heed": _wait_for_cancel,
    "fail": _fail,
    "flaky": _flaky,
    "give_up": _give_up,
    "cancel": _cancel,
    "snooze": _snooze,
    "exit": _exit,
    "query": _query,
    "follow": _enqueue_follow_up,
    "save": _write_checkpoints,
    "dirty": _dirty_session,
    "wait": _wait,
}


def _run_behaviour(act: str, seconds: float, ctx: backwave.JobContext) -> Any:
    """Run a behaviour. The return value and a tag both name the run that produced them."""
    run = ctx.lease_token
    journal = Journal.current()
    details = {"job": ctx.job_id, "run": run, "queue": ctx.queue, "act": act}
    journal.write("body.started", source=backwave.__file__, **details)
    ctx.add_tags(**{f"r{run}": "1"})
    if act == "refuse":
        return threading.Lock()
    try:
        BEHAVIOURS[act](seconds, ctx)
    except BaseException as error:
        journal.write("body.raised", **details, error=type(error).__name__)
        raise
    journal.write("body.returned", **details)
    return {"run": run}


@backwave.job("torture.work", queue="plain", retry=QUICK)
def work(act: str, seconds: float, ctx: backwave.JobContext = _CONTEXT) -> Any:
    """Run with few attempts and short retry delays."""
    return _run_behaviour(act, seconds, ctx)


@backwave.job("torture.once", queue="plain", retry=ONCE)
def once(act: str, seconds: float, ctx: backwave.JobContext = _CONTEXT) -> Any:
    """Run with a single attempt."""
    return _run_behaviour(act, seconds, ctx)


@backwave.job("torture.inherit", queue="lazy", share="act")
def inherit(act: str, seconds: float, ctx: backwave.JobContext = _CONTEXT) -> Any:
    """Run under fair shares, with the retry policy of the claiming group."""
    return _run_behaviour(act, seconds, ctx)


@backwave.job("torture.limited", queue="keyed", limit=backwave.Limit(GATEWAY, GATEWAY_LIMIT))
def limited(act: str, seconds: float, ctx: backwave.JobContext = _CONTEXT) -> Any:
    """Run under a limit that operators do not change."""
    return _run_behaviour(act, seconds, ctx)


@backwave.job("torture.doomed", queue="keyed", limit=backwave.Limit(GATEWAY, GATEWAY_LIMIT))
def doomed(seconds: float) -> None:
    """Wait to be deleted, and write nothing to the journal."""
    _NEVER.wait(seconds)


def _tenant_number(act: str, seconds: float) -> int:
    return int(seconds * 1000) % 3


_TENANT = backwave.Limit("torture.tenant-*", 2, by=_tenant_number)
KEPT_LIMIT = 2
_KEPT = backwave.Limit("torture.kept-*", KEPT_LIMIT, by=_tenant_number, until="finished")


@backwave.job(
    "torture.several",
    retry=QUICK,
    queue="plain",
    limit=[backwave.Limit(GATEWAY, GATEWAY_LIMIT), _TENANT, _KEPT],
)
def several(act: str, seconds: float, ctx: backwave.JobContext = _CONTEXT) -> Any:
    """Run under a kept limit, and two that jobs of another queue have separately."""
    return _run_behaviour(act, seconds, ctx)


@backwave.job(
    "torture.shared",
    queue="keyed",
    retry=QUICK,
    limit=_TENANT,
    share="act",
)
def shared(act: str, seconds: float, ctx: backwave.JobContext = _CONTEXT) -> Any:
    """Run under fair shares and one of three limits that operators change."""
    return _run_behaviour(act, seconds, ctx)


@backwave.job("torture.brief", retry=ONCE, queue="plain", timeout=timedelta(seconds=0.4))
def brief(act: str, seconds: float, ctx: backwave.JobContext = _CONTEXT) -> Any:
    """Run with a short timeout."""
    return _run_behaviour(act, seconds, ctx)


@backwave.job("torture.pay", queue="plain", at_most_once=True)
def pay(act: str, seconds: float, ctx: backwave.JobContext = _CONTEXT) -> Any:
    """Run at most once, unless the function asks to run again."""
    return _run_behaviour(act, seconds, ctx)


@backwave.job("torture.awaits", queue="plain", retry=QUICK)
async def awaits(act: str, seconds: float, ctx: backwave.JobContext = _CONTEXT) -> Any:
    """Wait on the event loop, then work on a borrowed thread."""
    await ctx.asleep(seconds)
    return await sync_to_async(_run_behaviour)(act, seconds, ctx)


@backwave.job("torture.apart", queue="plain", retry=QUICK, own_process=True)
def apart(act: str, seconds: float, ctx: backwave.JobContext = _CONTEXT) -> Any:
    """Work in a process of its own."""
    return _run_behaviour(act, seconds, ctx)


@backwave.job("torture.fatal", queue="plain", retry=TWICE)
def fatal(ctx: backwave.JobContext = _CONTEXT) -> None:
    """Kill the pump's process on every attempt."""
    details = {"job": ctx.job_id, "run": ctx.lease_token, "queue": ctx.queue, "act": "die"}
    Journal.current().write("body.started", **details)
    os.kill(os.getpid(), signal.SIGKILL)


@backwave.job(
    "torture.reindex", queue="plain", unique=lambda key: key, debounce=0.2, max_wait=1, retry=QUICK
)
def reindex(key: str, number: int, ctx: backwave.JobContext = _CONTEXT) -> Any:
    """Work on the last of a burst of changes."""
    Journal.current().write("change.ran", key=key, number=number)
    return _run_behaviour("sleep", 0.2, ctx)


@backwave.job("torture.approve", queue="plain", retry=QUICK)
def approve(ctx: backwave.JobContext = _CONTEXT) -> Any:
    """Give up if the operator has said no. Without an answer, go ahead after a second."""
    output, journal = _run_behaviour("return", 0.0, ctx), Journal.current()
    journal.write("wait.began", job=ctx.job_id)
    with suppress(backwave.WaitTimeout):
        if ctx.wait_for("approval", timeout=1) == "no":
            journal.write("approval.denied", job=ctx.job_id, run=ctx.lease_token)
            raise backwave.GiveUp("denied")
    return output


@backwave.job("torture.tick", queue="plain", retry=QUICK)
def tick(ctx: backwave.JobContext = _CONTEXT) -> Any:
    """Run on a schedule."""
    return _run_behaviour("sleep", 0.3, ctx)


BATCH_SIZE = 5


@backwave.job(
    "torture.index",
    queue="capped",
    retry=QUICK,
    limit=backwave.Limit(GATEWAY, GATEWAY_LIMIT),
    batch=backwave.Batch(BATCH_SIZE, wait=0.1),
)
def index(items: list[tuple[int, str]], shop: int, ctx: backwave.JobContext = _CONTEXT) -> None:
    """Serve several jobs under two limits. Each item has its shop and a behaviour."""
    journal, runs = Journal.current(), [(job.job_id, job.run) for job in ctx.leased.jobs]
    journal.write("call.started", shop=shop, items=items, runs=runs)
    for job_id, run in runs:
        journal.write("body.started", job=job_id, run=run, queue=ctx.queue, act="index")
    _NEVER.wait(0.05)
    for item in items:
        if item[1] == "reject":
            ctx.fail(item, backwave.GiveUp("rejected"))
        else:
            BEHAVIOURS[item[1]](0.05, ctx)


JOB_TYPES = (work, work, once, inherit, limited, shared, several, brief, pay, awaits, apart)
OBSERVER_WIRE_NAME = "torture.mourn"
#: The job types whose dead letters are observed: all but scheduled runs. The observer lists itself
#: too.
OBSERVED_WIRE_NAMES = (
    *dict.fromkeys(kind.wire_name for kind in JOB_TYPES),
    fatal.wire_name,
    approve.wire_name,
    OBSERVER_WIRE_NAME,
)
#: An observer's behaviour, chosen by the observed job's id. Some become dead letters themselves.
_OBSERVER_BEHAVIOURS = ("return", "fail", "sleep", "give_up", "flaky", "query")


@backwave.on_outcome("dead_lettered", jobs=OBSERVED_WIRE_NAMES)
@backwave.job(OBSERVER_WIRE_NAME, queue="plain", retry=QUICK)
def mourn(event: backwave.OutcomeEvent, ctx: backwave.JobContext = _CONTEXT) -> Any:
    """Observe a dead letter."""
    return _run_behaviour(
        _OBSERVER_BEHAVIOURS[event.job_id.int % len(_OBSERVER_BEHAVIOURS)], 0.05, ctx
    )
