"""The error messages and sample tracebacks of each failure, which are sensitive data.

The jobs of one failure can still have different messages, so this module groups them further, by
similar messages.

In the SQL, ``f`` is a failure, ``l`` is one of its most recently failed jobs, and ``o`` is that
job's last failed attempt. ``without_lateral`` is the query for SQLite, and ``stepwise`` for MySQL.
"""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple
from uuid import UUID

from backwave_django.conf import get_config
from backwave_django.core.lifecycle.states import JobState
from backwave_django.core.lifecycle.workflows import FAILED_STATES
from backwave_django.jobs.masking.text import mask_text, mask_traceback
from backwave_django.jobs.runtime.carried import tenant_tags
from backwave_django.models import Outcome
from backwave_django.monitor.error_texts import ErrorText, are_tracebacks_cached, mask_error_texts
from backwave_django.monitor.failures import (
    GIVEN_FAILURE_CONDITION,
    SAME_FAILURE_CONDITION,
    SELECT_FAILING_JOBS_OF_OWNER,
    FailureGroupSummary,
    newest_failing_jobs_sql,
)
from backwave_django.monitor.messages import (
    extract_exception_lines,
    group_similar_errors,
    hash_error_message,
)
from backwave_django.monitor.stats.counts import COUNT_LIMIT
from backwave_django.store import default_store
from backwave_django.store.sql.statements import Statement
from backwave_django.store.sql.steps import select_for_each_item

#: The maximum number of messages that are shown of one failure.
MAX_MESSAGES: Final = 5
#: The maximum number of tracebacks that are read for one message.
_MAX_SAMPLE_TRACEBACKS: Final = 10


class FailureSample(NamedTuple):
    """One failed attempt, as an example of a failure.

    Its message and traceback are sensitive.
    """

    id: int
    job_id: UUID
    message: str | None
    traceback: str | None
    #: The classes of the root causes, among a few attempts with the same message.
    causes: tuple[str, ...] = ()


class FailureMessageGroup(NamedTuple):
    """The jobs of a failure that have the same error message. ``text`` is sensitive.

    ``code`` is a hash of the message, by which the ``message`` filter selects these jobs.
    ``attempts`` has the IDs of a few of their attempts, the last one first.
    """

    code: str
    text: str
    dead: int
    retrying: int
    attempts: tuple[int, ...]

    @property
    def number(self) -> int:
        """The number of jobs with this message."""
        return self.dead + self.retrying


class _JobErrorMessage(NamedTuple):
    """The error message of one job's last failed attempt."""

    failure: int
    state: JobState
    outcome: int
    job_id: UUID
    message: str | None


_SELECT_LAST_FAILED_JOB_IDS: Final = newest_failing_jobs_sql(
    "j.id", SAME_FAILURE_CONDITION, limit="%(most)s"
)
_MESSAGE_COLUMNS: Final = "l.state, o.id AS outcome, o.job_id, o.message"
_JOIN_LAST_FAILED_ATTEMPT: Final = """JOIN {outcome} o ON o.id = (
  SELECT p.id FROM {outcome} p WHERE p.job_id = l.id AND p.run <= l.run
    AND (p.kind IN {failing} OR p.fingerprint IS NOT NULL)
  ORDER BY p.run DESC LIMIT 1)"""
_SELECT_LAST_FAILED_RUNS: Final = newest_failing_jobs_sql(
    "j.id, j.run, j.state", SAME_FAILURE_CONDITION, limit="%(most)s"
)
_SELECT_LAST_RUNS_OF_GROUP: Final = newest_failing_jobs_sql(
    "j.id, j.run, j.state", GIVEN_FAILURE_CONDITION, limit="%(most)s"
)
SELECT_FAILURE_MESSAGES: Final = Statement(
    f"""
SELECT f.id AS failure, {_MESSAGE_COLUMNS} FROM {{failure}} f \
CROSS JOIN LATERAL ({_SELECT_LAST_FAILED_RUNS}) l
{_JOIN_LAST_FAILED_ATTEMPT} WHERE f.id {{any:failures}}
""",  # noqa: S608 - constants
    _JobErrorMessage,
    without_lateral=f"""
SELECT f.id AS failure, {_MESSAGE_COLUMNS} FROM {{failure}} f \
CROSS JOIN {{job}} l ON l.id IN ({_SELECT_LAST_FAILED_JOB_IDS})
{_JOIN_LAST_FAILED_ATTEMPT} WHERE f.id {{any:failures}}
""",  # noqa: S608 - constants
    stepwise=select_for_each_item(
        "groups",
        f"SELECT %(id)s AS failure, {_MESSAGE_COLUMNS} FROM ({_SELECT_LAST_RUNS_OF_GROUP}) l "  # noqa: S608 - constants
        f"{_JOIN_LAST_FAILED_ATTEMPT}",
        _JobErrorMessage,
        fields=("id", "wire_name", "print"),
    ),
)
_SELECT_MESSAGES_OF_OWNER: Final = Statement(
    f"""
SELECT f.id AS failure, {_MESSAGE_COLUMNS} FROM ({SELECT_FAILING_JOBS_OF_OWNER}) l
JOIN {{failure}} f ON f.wire_name = l.wire_name AND f.fingerprint = l.fingerprint
{_JOIN_LAST_FAILED_ATTEMPT} WHERE f.id {{any:failures}}
""",  # noqa: S608 - constants
    _JobErrorMessage,
)


def read_failure_messages(
    rows: Sequence[FailureGroupSummary],
    *,
    max_jobs_per_group: int = COUNT_LIMIT,
    owner: str | None = None,
) -> dict[str, list[FailureMessageGroup]]:
    """Map each failure's key to its error messages, the commonest first.

    This reads up to ``COUNT_LIMIT`` jobs in all, so of a large failure only the newest ones. A
    tenant gets no messages, because failures belong to all tenants together. With an ``owner``,
    only its jobs are read.
    """
    if tenant_tags():
        return {row.key: [] for row in rows}
    # Lower the number for each failure until all of them together fit into the limit.
    while sum(min(row.total.number, max_jobs_per_group) for row in rows) > COUNT_LIMIT:
        max_jobs_per_group = max_jobs_per_group * 3 // 4
    groups = [(int(row.key), row.wire_name, row.fingerprint) for row in rows]
    parameters = {
        "groups": groups,
        "failures": [int(row.key) for row in rows],
        "most": max_jobs_per_group,
        "owner": owner,
    }
    statement = SELECT_FAILURE_MESSAGES if owner is None else _SELECT_MESSAGES_OF_OWNER
    fetched = default_store().executor.fetch(statement, parameters)
    jobs_by_id = {job.job_id: job for job in fetched}
    similar = group_similar_errors(
        {
            job.job_id: (str(job.failure), ErrorText(job.job_id, job.outcome, job.message or ""))
            for job in fetched
        }
    )
    messages: dict[str, list[FailureMessageGroup]] = {row.key: [] for row in rows}
    commonest_first = sorted(similar.items(), key=lambda item: (-len(item[1].job_ids), item[0]))
    for (key, normalized), (job_ids, text) in commonest_first:
        jobs = [jobs_by_id[job_id] for job_id in job_ids]
        dead = sum(job.state in FAILED_STATES for job in jobs)
        attempts = sorted((job.outcome for job in jobs), reverse=True)
        # Take a few attempts at even distances, starting with the newest.
        sample_attempts = tuple(attempts[:: len(attempts) // _MAX_SAMPLE_TRACEBACKS + 1])
        messages[key].append(
            FailureMessageGroup(
                hash_error_message(normalized), text, dead, len(jobs) - dead, sample_attempts
            )
        )
    return messages


def read_failure_samples(
    messages: Mapping[str, Sequence[FailureMessageGroup]],
) -> dict[str, FailureSample]:
    """Return a sample attempt for each failure, by the failure's key.

    The sample is the last attempt with the failure's most common message. It is sensitive data.
    """
    commonest = {key: groups[0] for key, groups in messages.items() if groups}
    failure_key_by_attempt = {pk: key for key, group in commonest.items() for pk in group.attempts}
    attempts = (
        Outcome.objects.using(get_config().database)
        .filter(pk__in=failure_key_by_attempt)
        .order_by("pk")
    )
    columns = ["pk", "job_id", "message", "traceback"]
    # Masking a traceback needs its job's payload, so read that in the same query.
    if not are_tracebacks_cached(group.attempts[0] for group in commonest.values()):
        columns += ["job__wire_name", "job__payload"]
    last_texts = {}
    payloads = {}
    causes: defaultdict[str, set[str]] = defaultdict(set)
    for pk, job_id, message, traceback, *name_and_payload in attempts.values_list(*columns):
        key = failure_key_by_attempt[pk]
        last_texts[key] = (
            ErrorText(job_id, pk, message or ""),
            ErrorText(job_id, pk, traceback or "", is_traceback=True),
        )
        if name_and_payload:
            payloads[key] = (job_id, *name_and_payload)
        if (cause := _find_root_cause_class(traceback)) is not None:
            causes[key].add(cause)
    masked = mask_error_texts(
        (text for texts in last_texts.values() for text in texts), payloads=list(payloads.values())
    )
    return {
        key: FailureSample(
            message.outcome_id,
            message.job_id,
            mask_text(masked.get(message, "")),
            mask_traceback(masked.get(traceback, "")),
            tuple(sorted(causes[key])),
        )
        for key, (message, traceback) in last_texts.items()
    }


def _find_root_cause_class(traceback: str | None) -> str | None:
    """Return the class of the first exception in a traceback, or ``None`` if there is none."""
    lines = extract_exception_lines(traceback)
    return lines[0].partition(":")[0] if lines else None
