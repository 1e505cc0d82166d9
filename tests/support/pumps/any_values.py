"""Arbitrary values for fuzzing, and their targets: columns, options and calls in job functions."""

import inspect
import math
from collections.abc import Callable
from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal
from functools import partial
from typing import Any
from uuid import UUID

from django.db import Error, models, transaction
from factory.django import DjangoModelFactory
from hypothesis import strategies as st

import backwave_django as backwave
from backwave_django import operations
from backwave_django.core.limits.keys import queue_key, validate_concurrency_limit
from backwave_django.core.limits.rates import Rate
from backwave_django.core.schedules.rules import ScheduleRule
from backwave_django.core.schedules.schedule import ScheduleSpec
from backwave_django.jobs.declare.options import OPTIONS
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.enqueue.options import OptionValues
from backwave_django.models import Job, Schedule
from tests.support import factories as f

ACTOR = backwave.Actor(name="ops", source="test", reason="to try it")
FACTORIES = {
    factory._meta.model: factory
    for factory in vars(f).values()
    if isinstance(factory, type) and issubclass(factory, DjangoModelFactory)
    if factory is not DjangoModelFactory
}
#: The columns that make a job runnable, so that a pump reads its other columns too.
RUNNABLE = {"wire_name": "any.job", "payload": '{"args": [0], "kwargs": {}}'}

#: Includes strings that have a meaning in some column, and some that a newer release may write.
STRINGS = (
    *("", " ", "null", "[]", "{}", "3", '"text"', '{"args": 3}', '{"args": [], "kwargs": [1]}'),
    *('{"args": [{"$date": "x"}], "kwargs": {}}', "[" * 3_000, '{"a": NaN}', "1e999", "9" * 5_000),
    *("*", "queue:", "queue:default", "default", "any.job", "leased", "%s", "\u202e🐟", "a b:c/d?"),
    *("8;10.0;3.0;3600.0;0.1", "0;0;0;0;0", "8;nan;inf;-1;0.1", "8;1e400;3;3600;0.1;more", "8"),
    *("0/second", "1/second", "1/0 seconds", "00:00-24:00 UTC", "always", "25:00-26:00 Mars"),
    *("00-00000000000000000000000000000000-0000000000000000-00", "* * * * *", "0 0 31 2 *"),
)
INSTANTS = (
    datetime.min.replace(tzinfo=UTC),
    datetime(1970, 1, 1, tzinfo=UTC),
    datetime(2038, 1, 19, 3, 14, 8, tzinfo=UTC),
    datetime.max.replace(tzinfo=UTC),
)
COLUMNS: dict[type[models.Field[Any, Any]], st.SearchStrategy[Any]] = {
    models.TextField: st.sampled_from(STRINGS),
    models.UUIDField: st.sampled_from((UUID(int=0), UUID(int=2**128 - 1))),
    models.BooleanField: st.booleans(),
    models.SmallIntegerField: st.sampled_from((-(2**15), -101, -1, 0, 1, 101, 2**15 - 1)),
    models.IntegerField: st.sampled_from((-(2**31), -1, 0, 1, 2, 2**31 - 1)),
    models.BigIntegerField: st.sampled_from((-(2**63), -1, 0, 1, 2**63 - 1)),
    models.FloatField: st.sampled_from((-1.0, 0.0, 5e-324, 0.5, 3600.0, 1e300, math.inf, math.nan)),
    models.DateTimeField: st.sampled_from(INSTANTS),
    models.JSONField: st.recursive(
        st.sampled_from((None, True, 0, -1, 1e300, 2**70, "", "default", "any.job")),
        lambda inner: (
            st.lists(inner, max_size=2)
            | st.dictionaries(st.sampled_from(("", "any.job", "a")), inner, max_size=2)
        ),
        max_leaves=3,
    ),
}
#: Values for Python arguments, which may have any type.
PYTHON_VALUES: tuple[Any, ...] = (
    *(None, True, -1, 0, 1, 3, 101, 2**31, 2**63, 10**400, 0.5, 1e300, math.inf, math.nan),
    *(Decimal("1.5"), "", "a", "x" * 300, "\0", "\ud800", b"a", [], {}, ["a"], {"a": 1}, {1: {}}),
    *(timedelta.min, timedelta(0), timedelta.resolution, timedelta(hours=1), timedelta.max),
    *(f.T0.replace(tzinfo=None), *INSTANTS, datetime.max.replace(tzinfo=timezone(-f.MINUTE))),
    *(UUID(int=0), object(), ValueError, backwave.Retry(max_attempts=2), *STRINGS[-10:]),
)

JOB_OPTION_NAMES = tuple(OPTIONS)
RETRY_OPTION_NAMES = tuple(inspect.signature(backwave.Retry).parameters)
SCHEDULE_FIELD_NAMES = tuple(
    {**ScheduleRule.__annotations__, **ScheduleSpec.__annotations__}.keys() - {"rule"}
)

#: What the next attempts of ``any.job`` do, by the number that they are called with.
ACTION_BY_NUMBER: dict[int, Callable[[backwave.JobContext], object]] = {}


@backwave.job("any.job")
def any_job(number: int, ctx: backwave.JobContext = backwave.context()) -> object:
    return ACTION_BY_NUMBER[number](ctx) if number in ACTION_BY_NUMBER else None


def raise_with_value(
    make: Callable[[Any], BaseException], value: Any, _ctx: backwave.JobContext
) -> None:
    raise make(value)


def raise_with_changed_delay(signal: Any, value: Any, _ctx: backwave.JobContext) -> None:
    error = signal(1)
    error.delay = value
    raise error


def save_checkpoint(value: Any, ctx: backwave.JobContext) -> None:
    with ctx.checkpoint(value):
        pass


def iterate_chunks(items: Any, size: Any, ctx: backwave.JobContext) -> None:
    for chunk in ctx.chunks(items, size):
        with chunk:
            pass


#: What a job function may do with a value.
JOB_ACTIONS: dict[str, Callable[[Any, backwave.JobContext], object]] = {
    "return": lambda value, _ctx: value,
    "Snooze": partial(raise_with_value, backwave.Snooze),
    "RetryAfter": partial(raise_with_value, backwave.RetryAfter),
    "GiveUp": partial(raise_with_value, backwave.GiveUp),
    "raise": partial(raise_with_value, ValueError),
    "progress": lambda value, ctx: ctx.progress(value, value),
    "tags": lambda value, ctx: ctx.add_tags({"a": value}),
    "output": lambda value, ctx: setattr(ctx, "output", value),
    "checkpoint": save_checkpoint,
    "changed Snooze": partial(raise_with_changed_delay, backwave.Snooze),
    "changed RetryAfter": partial(raise_with_changed_delay, backwave.RetryAfter),
    "Cancelled": partial(raise_with_value, backwave.Cancelled),
    "message": lambda value, ctx: ctx.progress(1, message=value),
    "track": lambda value, ctx: list(ctx.track([1], total=value)),
    "tag's name": lambda value, ctx: ctx.add_tags({value: 1}),
    "rows": lambda value, ctx: iterate_chunks(value, 500, ctx),
    "chunk's size": partial(iterate_chunks, [1]),
    "answer": lambda value, ctx: ctx.remember("a", lambda: value),
    "answer's name": lambda value, ctx: ctx.remember(value, int),
    "output_of": lambda value, ctx: ctx.output_of(value),
    "service": lambda value, ctx: ctx.services.get(value),
}


def enqueue_job_action(action: str, value: Any) -> None:
    number = len(ACTION_BY_NUMBER) + 1
    ACTION_BY_NUMBER[number] = partial(JOB_ACTIONS[action], value)
    any_job.options(max_attempts=2).enqueue(number)


def do_nothing() -> None:
    """Do nothing. This is the job function of the fuzzed declarations."""


def declare_with_option(option: str, value: Any) -> None:
    options: dict[str, Any] = {option: value}
    backwave.job(f"any.declared-{len(registry.all())}", **options)(do_nothing).enqueue()


def enqueue_with_retry_option(option: str, value: Any) -> None:
    number = len(ACTION_BY_NUMBER) + 1
    ACTION_BY_NUMBER[number] = partial(raise_with_value, ValueError, "")
    policy: dict[str, Any] = {"max_attempts": 2, option: value}
    any_job.options(retry=backwave.Retry(**policy)).enqueue(number)


def enqueue_with_option(option: str, value: Any) -> None:
    any_job.options(**{option: value}).enqueue(0)


def save_schedule_with_option(option: str, value: Any) -> None:
    rule = {"cron": "* * * * *"} if option != "every_seconds" else {}
    job = {"name": "any", "queue": "default", **RUNNABLE}
    (rule if option in ScheduleRule.__annotations__ else job)[option] = value
    spec = ScheduleSpec(rule=ScheduleRule(**rule), **job)  # type: ignore[arg-type]  # as above
    operations.save_schedule(spec, actor=ACTOR, now=f.T0)


def set_queue_limit(kind: str, value: Any) -> None:
    read = {"number": validate_concurrency_limit, "rate": Rate.parse}[kind]
    change: dict[str, Any] = {kind: read(value)}
    operations.set_limit(queue_key("default"), actor=ACTOR, now=f.T0, **change)


#: The fuzz targets: the functions that the public API, the admin's forms and the commands call.
FUZZ_TARGETS: dict[str, Callable[[Any], object]] = {
    "argument": any_job.enqueue,
    "window": lambda value: operations.open_queue("default", value, actor=ACTOR, now=f.T0),
    "pause": lambda value: operations.pause("default", until=value, actor=ACTOR, now=f.T0),
    **{f"a job's {deed}": partial(enqueue_job_action, deed) for deed in JOB_ACTIONS},
    **{
        f"option {name}": partial(enqueue_with_option, name)
        for name in OptionValues.__annotations__
    },
    **{f"@job({name})": partial(declare_with_option, name) for name in JOB_OPTION_NAMES},
    **{f"Retry({name})": partial(enqueue_with_retry_option, name) for name in RETRY_OPTION_NAMES},
    **{
        f"schedule's {name}": partial(save_schedule_with_option, name)
        for name in SCHEDULE_FIELD_NAMES
    },
    **{f"limit's {kind}": partial(set_queue_limit, kind) for kind in ("number", "rate")},
}


def column_values(field: Any) -> st.SearchStrategy[Any]:
    """Return a strategy for a column's values, which includes some invalid ones."""
    strategy = next((COLUMNS[cls] for cls in type(field).__mro__ if cls in COLUMNS), None)
    if isinstance(field, models.CharField):
        longest = field.max_length or 1
        texts = dict.fromkeys([*(text[:longest] for text in STRINGS), "x" * longest])
        strategy = st.sampled_from([*texts, *(value for value, _ in field.flatchoices)])
    assert strategy is not None, field
    return strategy | st.none() if field.null else strategy


@st.composite
def row_insertions(draw: Any) -> tuple[str, Callable[[], object]]:
    """Draw a description and a call that inserts a row with arbitrary values in a few columns."""
    model = draw(st.sampled_from(sorted(FACTORIES, key=lambda cls: cls.__name__)))
    columns = [
        field
        for field in model._meta.concrete_fields
        if not isinstance(field, models.ForeignKey | models.AutoField) and field.name != "id"
    ]
    chosen = draw(st.lists(st.sampled_from(columns), min_size=1, max_size=2, unique=True))
    values = dict(RUNNABLE) if model in {Job, Schedule} else {}
    values |= {field.name: draw(column_values(field)) for field in chosen}
    return f"{model.__name__} {values}", partial(FACTORIES[model].create, **values)


def target_calls() -> st.SearchStrategy[tuple[str, Callable[[], object]]]:
    """Return a strategy for a description and a call of one target with an arbitrary value."""
    return st.tuples(st.sampled_from(sorted(FUZZ_TARGETS)), st.sampled_from(PYTHON_VALUES)).map(
        lambda call: (f"{call[0]}: {call[1]!r:.80}", partial(FUZZ_TARGETS[call[0]], call[1]))
    )


def call_ignoring_rejection(act: Callable[[], object]) -> None:
    """Insert a row or make a call, and ignore the errors with which bad input is rejected."""
    try:
        with transaction.atomic():
            act()
    except backwave.BackwaveError, Error, ValueError, TypeError, OverflowError:
        pass
