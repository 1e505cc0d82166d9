"""Tasks in a module that no app imports: pumps find them by their dotted path."""

from datetime import date, timedelta

from django.tasks import task
from django.tasks.base import TaskContext

import backwave_django as backwave
from backwave_django.core.driver.commands import CancelReason

ONCE = backwave.Retry(max_attempts=1)
TWICE = backwave.Retry(max_attempts=2, initial=timedelta(0), maximum=timedelta(0), jitter=0)


class Refused(Exception):
    """An exception of the project's own."""


@task
def anything(*args, **kwargs):
    """Accept any arguments, and return nothing."""


@task()
async def anything_async(*args, **kwargs):
    """The async version of ``anything``."""


@task
def add(a, b=0):
    return a + b


@task
def hears(event=None):
    """Accept an optional outcome event, as an observer does."""


@task(queue_name="mail", priority=7)
def post(address):
    return address


@task
def returns(what):
    return {"tuple": (1, (2,)), "bytes": b"text", "date": date(2026, 11, 2), "code": len}[what]


@task
@backwave.job_options(retry=ONCE)
def fails(what):
    raise {
        "value": ValueError("no such order"),
        "own": Refused("not today"),
        "exit": SystemExit(3),
        "interrupt": KeyboardInterrupt("stop"),
        "nested": ValueError(ValueError("inside")),
        "cancelled": backwave.Cancelled(),
    }[what]


@task(takes_context=True)
@backwave.job_options(retry=TWICE)
def looks_around(context, fail_first):
    assert isinstance(context, TaskContext)
    result = context.task_result
    if fail_first and context.attempt == 1:
        raise Refused("once")
    errors = [error.exception_class_path for error in result.errors]
    return [result.id, context.attempt, result.args, result.kwargs, errors]


@task(takes_context=True)
async def looks_around_async(context, *, name):
    return [context.attempt, name]


@task
@backwave.job_options(
    "tasks.charge",
    retry=TWICE,
    aliases=("tasks.pay",),
    tags={"team": "billing"},
    timeout=30,
    limit=backwave.Limit("tasks-gateway", 5),
    schedulable=True,
)
def charge(order_id: int, ctx: backwave.JobContext = backwave.context()) -> list[object]:
    return [order_id, ctx.attempt, dict(ctx.tags)]


@task
def times_out(_what: str, ctx: backwave.JobContext = backwave.context()) -> None:
    """Simulate a timeout, and return normally anyway."""
    ctx.signals.cancel(CancelReason.TIMEOUT)


@task
@backwave.job_options(atomic=True, retry=ONCE)
def pays_out(username):
    from django.contrib.auth import get_user_model  # noqa: PLC0415 - models are not ready yet

    get_user_model().objects.create(username=username)
    if username == "nobody":
        raise Refused("no such account")
    return username


def for_another_backend(number):
    """A plain function that a test decorates while another task backend is configured."""
    return 2 * number
