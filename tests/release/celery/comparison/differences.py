"""The differences that we accept. Each one says exactly what we answer in Celery's place."""

import re
from fnmatch import fnmatchcase
from typing import NamedTuple


class Difference(NamedTuple):
    #: Words of the sentence in the guide.
    guide: str
    cases: tuple[str, ...]
    #: The option under which Celery ends the task as we do.
    like: str = ""
    #: Patterns in Celery's lines, and our text. An empty line is dropped.
    changes: dict[str, str] = {}
    more: tuple[str, ...] = ()


DIFFERENCES = (
    Difference(
        "even without `reject_on_worker_lost`",
        ("end:*killed*:acks_late", "end:*killed*:no_ack_on_failure"),
        like="reject_on_worker_lost",
    ),
    Difference(
        "raises `Reject(requeue=True)`, even without `acks_late`",
        ("end:reject_requeue:*",),
        like="acks_late",
    ),
    Difference(
        "raises `Reject(requeue=True)`, even without `acks_late`",
        ("end:reject_requeue:own_request",),
        more=("Request.on_accepted (2 times)", "Request.on_failure"),
    ),
    Difference(
        "calls errbacks and `task_failure` once, not twice",
        ("end:hard_limit:*",),
        changes={r"(TimeLimitExceeded|structlog task_failed) \(2 times\)": r"\1"},
    ),
    Difference(
        "calls its errbacks, but sends no `task_unknown`",
        ("end:unknown_task:*",),
        changes={"task_unknown": "link_error NotRegistered", "structlog task_not_found": ""},
    ),
    Difference(
        "`request.properties` lacks the keys of the transport",
        ("call:*",),
        changes={r"\d property (body_encoding|delivery_info|delivery_tag)": ""},
    ),
    Difference(
        "`worker_before_create_process`",
        ("signal:worker_before_create_process",),
        changes={".+": ""},
    ),
    Difference(
        "`stats` lacks `broker`, `clock`, `rusage` and `total`",
        ("ask:stats",),
        changes={"(broker|clock|rusage|total) .+": ""},
    ),
    Difference(
        "other built-in commands raise an error",
        ("ask:scheduled", "ask:revoked", "ask:conf", "ask:clock", "ask:report"),
        changes={".+": "raises UsageError"},
    ),
)


def expected_lines(case, celery_results):
    """Return the lines that we should answer."""
    lines = celery_results.get(case, [])
    for difference in DIFFERENCES:
        if any(fnmatchcase(case, pattern) for pattern in difference.cases):
            lines = (
                celery_results[f"{case.rpartition(':')[0]}:{difference.like}"]
                if difference.like
                else lines
            )
            for pattern, text in difference.changes.items():
                lines = [re.sub(pattern, text, line) for line in lines]
            lines = [*lines, *difference.more]
    return set(filter(None, lines))


def find_unexplained_differences(celery_results, backwave_results):
    """Return a text for each case in which we answer something else."""
    differences = []
    for case in sorted(
        {
            *backwave_results,
            *(each for each in celery_results if each.startswith(("signal:", "ask:"))),
        }
    ):
        expected, actual = expected_lines(case, celery_results), set(backwave_results.get(case, ()))
        if expected != actual:
            differences.append(
                f"{case}: lacks {sorted(expected - actual)}, has {sorted(actual - expected)}"
            )
    return differences
