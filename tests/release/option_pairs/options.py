"""For each option: a value, a job function, and how its effect shows."""

import os
import threading
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

from django.contrib.auth.models import Group

import backwave_django as backwave
from backwave_django.core.limits.keys import job_limit_keys
from backwave_django.jobs.declare.registry import registry
from backwave_django.models import Dependency
from backwave_django.models.queue import Hold
from backwave_django.monitor.retention import describe_job_retention
from tests.support.waiting import PATIENCE_SECONDS

HOUR = timedelta(hours=1)
LATER = datetime(2100, 1, 1, tzinfo=UTC)
ONCE, TWICE = backwave.Retry(max_attempts=1), backwave.Retry(max_attempts=2)
AT_ONCE = {"retry_delay": lambda _attempt, _error: 0}
TIMEOUT = 1.5
interrupted = threading.Event()


@backwave.job("pairs.parent", queue="critical")
def parent():
    pass


def describe(ctx):
    return {"key": ctx.leased.limit_key, "pid": os.getpid()}


def fail(_ctx):
    raise ValueError("planned")


def hold(ctx):
    raise backwave.RetryAfter(0, hold=ctx.leased.limit_key)


def write_and_give_up(_ctx):
    Group.objects.create(name="written")
    raise backwave.GiveUp("planned")


def outlast_timeout(ctx):
    if ctx.leased.own_timeout_seconds or registry.get(ctx.leased.wire_name).timeout:
        ctx.wait(PATIENCE_SECONDS)


def ignore_timeout(ctx):
    if registry.get(ctx.leased.wire_name).timeout_mode == "raise":
        try:
            for _ in range(int(PATIENCE_SECONDS * 100)):
                threading.Event().wait(0.01)
        except backwave.JobTimedOut:
            interrupted.set()
            raise


def allocate(_ctx):
    try:
        return {"has_room": bool(bytearray(128 * 2**20))}
    except MemoryError:
        return {"has_room": False}


@dataclass
class OptionCase:
    """How to test one option. ``base`` has the options that the job type gets in any case.

    With ``has_duplicate``, another job is enqueued first. ``has_effect`` gets an object with the
    ``job`` that was started or ``None``, its ``output``, the earlier job as ``rival``, and the
    ``job_type``.
    """

    options: dict | Callable[[], dict]
    has_effect: Callable[[SimpleNamespace], object]
    behaviour: Callable = describe
    base: dict = field(default_factory=dict)
    has_duplicate: bool = False
    needs_pump: bool = False
    argument: object = "a"
    name: str = ""

    @property
    def is_per_job(self):
        return self.name.startswith("options.")

    @property
    def wire_name(self):
        return f"pairs.{self.name}"

    def values(self):
        return self.options() if callable(self.options) else self.options

    def function(self, default="a"):
        def body(word: str = default, ctx=backwave.context()):
            return {"word": isinstance(word, str) and word, **(self.behaviour(ctx) or {})}

        def batch_body(word: list[str]):
            pass

        function = body if self.argument == "a" else batch_body
        function.__name__ = function.__qualname__ = self.name.replace(".", "_")
        return function

    def declared(self, *, without=False):
        return self.base | ({} if without or self.is_per_job else self.values())

    def declare(self, *, without=False, default="a", **more):
        return backwave.job(self.wire_name, **self.declared(without=without) | more)(
            self.function(default)
        )


def job_has(**values):
    return lambda observed: (
        observed.job and all(getattr(observed.job, n) == v for n, v in values.items())
    )


def is_late(observed):
    return observed.job and observed.job.due_at > observed.job.created_at + HOUR / 2


def has_merged(observed):
    return (
        observed.job is None
        and '"a"' in observed.rival.payload
        and observed.rival.state == "scheduled"
    )


def was_interrupted(observed):
    return observed.job_type.timeout_mode == "raise" and interrupted.wait(PATIENCE_SECONDS)


def cancelled_parent():
    handle = parent.options(delay=HOUR).enqueue()
    handle.cancel(actor="test")
    return handle


def unique_key_case(key, has_effect, **options):
    return OptionCase({"unique": key, **options}, has_effect, has_duplicate=True)


def shared_cases(prefix):
    """The options that both job types and single jobs have."""
    rows = {
        "queue": OptionCase({"queue": "mail"}, job_has(queue="mail")),
        "priority": OptionCase({"priority": 7}, job_has(priority=-7)),
        "tags": OptionCase(
            {"tags": {"team": "a"}}, lambda observed: observed.job.tags.get("team") == "a"
        ),
        "retry": OptionCase(
            {"retry": TWICE}, job_has(spent=2, state="dead_lettered"), fail, AT_ONCE
        ),
        "timeout": OptionCase(
            {"timeout": TIMEOUT},
            job_has(cause="timed_out"),
            outlast_timeout,
            {"retry": ONCE},
            needs_pump=True,
        ),
        "unique": unique_key_case(
            f"{prefix}one",
            lambda observed: observed.job is None,
            if_duplicate="allow_after_failure",
        ),
        "if_duplicate": unique_key_case(
            f"{prefix}last",
            lambda observed: observed.rival.cause == "superseded",
            if_duplicate="replace",
        ),
        "if_duplicate.wait": unique_key_case(
            f"{prefix}line",
            lambda observed: Dependency.objects.filter(
                parent=observed.rival, child=observed.job
            ).exists(),
            if_duplicate="wait",
        ),
    }
    return {prefix + name: row for name, row in rows.items()}


OPTION_CASES = {
    **shared_cases(""),
    "retry_on": OptionCase(
        {"retry_on": KeyError}, job_has(spent=1, cause="gave_up"), fail, AT_ONCE
    ),
    "give_up_on": OptionCase(
        {"give_up_on": ValueError}, job_has(spent=1, cause="gave_up"), fail, AT_ONCE
    ),
    "retry_delay": OptionCase({"retry_delay": lambda _attempt, _error: HOUR}, is_late, fail),
    "timeout_mode": OptionCase(
        {"timeout_mode": "raise"},
        was_interrupted,
        ignore_timeout,
        {"retry": ONCE, "timeout": TIMEOUT},
        needs_pump=True,
    ),
    "limit": OptionCase(
        {"limit": backwave.Limit("pairs", 1)}, lambda seen: seen.output["key"] == "pairs"
    ),
    "limit.by": OptionCase(
        {"limit": backwave.Limit("pairs:*", 1, by=lambda word: word)},
        lambda seen: seen.output["key"] == "pairs:a",
    ),
    "limit.several": OptionCase(
        {"limit": [backwave.Limit("pairs", 1), backwave.Limit("pairs:*", 1, by=lambda word: word)]},
        lambda seen: job_limit_keys(seen.output["key"]) == ("pairs", "pairs:a"),
    ),
    "limit.hold": OptionCase(
        {"limit": backwave.Limit("pairs.held", 1)},
        lambda _seen: Hold.objects.filter(key="pairs.held").exists(),
        hold,
        {"retry": ONCE},
    ),
    "share": OptionCase({"share": "word"}, job_has(share="a")),
    "aliases": OptionCase({"aliases": ["pairs.earlier"]}, job_has(state="succeeded")),
    "version": OptionCase({"version": 2}, job_has(payload_version=2, state="succeeded")),
    "schedulable": OptionCase(
        {"schedulable": True}, lambda seen: seen.job and seen.job_type.schedulable
    ),
    "atomic": OptionCase(
        {"atomic": True},
        lambda seen: seen.job.cause == "gave_up" and not Group.objects.exists(),
        write_and_give_up,
    ),
    "at_most_once": OptionCase(
        {"at_most_once": True}, job_has(spent=1, state="dead_lettered"), fail, AT_ONCE
    ),
    "own_process": OptionCase(
        {"own_process": True}, lambda seen: seen.output["pid"] != os.getpid(), needs_pump=True
    ),
    "memory_limit": OptionCase(
        {"memory_limit": 32 * 2**20},
        lambda seen: not seen.output["has_room"],
        allocate,
        {"own_process": True},
        needs_pump=True,
    ),
    "about": OptionCase({"about": lambda word: f"word:{word}"}, job_has(about="word:a")),
    "owner": OptionCase({"owner": lambda word: f"word-{word}"}, job_has(owner="word-a")),
    "even_if_closed": OptionCase(
        {"even_if_closed": True},
        lambda seen: seen.job and seen.job.exemption is not None,
        base={"owner": lambda *_arguments, **_keywords: "acme"},
    ),
    "retention": OptionCase(
        {"retention": {"SUCCEEDED": None}},
        lambda seen: seen.job and describe_job_retention(seen.job) == "forever",
    ),
    "debounce": unique_key_case("quiet", has_merged, debounce=HOUR),
    "max_wait": unique_key_case(
        "longest",
        lambda seen: has_merged(seen) and seen.rival.due_at == seen.rival.created_at + HOUR,
        debounce=HOUR,
        max_wait=HOUR,
    ),
    "secret": OptionCase(
        {"secret": "word"},
        lambda seen: '"a"' not in seen.job.payload and seen.output["word"] == "a",
    ),
    "batch": OptionCase(
        {"batch": backwave.Batch(2)}, job_has(batch_items=1, state="succeeded"), argument=["a"]
    ),
    **shared_cases("options."),
    "options.delay": OptionCase({"delay": HOUR}, is_late),
    "options.due_at": OptionCase({"due_at": LATER}, job_has(due_at=LATER)),
    "options.deadline": OptionCase({"deadline": LATER}, job_has(deadline=LATER)),
    "options.max_attempts": OptionCase(
        {"max_attempts": 2}, job_has(spent=2, cause="failed"), fail, AT_ONCE
    ),
    "options.about": OptionCase({"about": "word:a"}, job_has(about="word:a")),
    "options.owner": OptionCase({"owner": "acme"}, job_has(owner="acme")),
    "options.even_if_closed": OptionCase(
        {"even_if_closed": True, "owner": "acme"},
        lambda seen: seen.job and seen.job.exemption is not None,
    ),
    "options.after": OptionCase(
        lambda: {"after": parent.options(delay=HOUR).enqueue()}, job_has(state="awaiting")
    ),
    "options.after_mode": OptionCase(
        lambda: {"after": cancelled_parent(), "after_mode": "on_any"},
        lambda seen: seen.job.state == "succeeded" and seen.job.parent_edges.exists(),
    ),
}
for _name, _row in OPTION_CASES.items():
    _row.name = _name
