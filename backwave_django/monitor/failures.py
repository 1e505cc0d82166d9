"""Failures: the jobs of each type whose last attempt failed in the same way.

The queries read an index that has only failing jobs, and count up to ``CAP`` jobs of each failure.
So their cost does not depend on the number of successful jobs.
"""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any, Final, NamedTuple
from uuid import UUID

from backwave_django.conf import get_config
from backwave_django.core.lifecycle.states import JobState
from backwave_django.core.lifecycle.workflows import FAILURES, TRIAL_TYPE
from backwave_django.jobs.runtime.carried import tenant_tags
from backwave_django.models import Dependency, FailureGroup, Job, OperatorAction, Outcome
from backwave_django.models.choices import FAILING_STATES
from backwave_django.monitor.labels import kind_label
from backwave_django.monitor.messages import MAX_READ, code_of, fold, raised_in, sum_up
from backwave_django.monitor.stats.counts import CAP, ZERO, Capped
from backwave_django.store import default_store
from backwave_django.store.sql.executor import Executor
from backwave_django.store.sql.statements import Statement
from backwave_django.store.sql.steps import for_each

#: The maximum number of groups that are read, most recent first.
MAX_GROUPS: Final = 200
#: The maximum number of messages that are shown of one failure.
MAX_MESSAGES: Final = 5
#: The maximum number of tracebacks that are read for one message.
_SAMPLES: Final = 10
#: How far back ``FailureRow.hours`` goes.
HOURS: Final = 24
#: The number of jobs that a trial requeues first, to see whether the rest would succeed.
TRIAL: Final = 10
#: The maximum number of recent actions on many jobs that are searched for a trial.
_MAX_ACTIONS: Final = 50


class FailureRow(NamedTuple):
    """Jobs of one type whose last attempt failed in the same way. Nothing in here is sensitive.

    ``dead`` counts the jobs that ended without success, ``retrying`` those that will run again or
    are running. ``hours`` counts them by the age of their last failure, the last hour first.
    ``key`` names the row in URLs.
    """

    key: str
    wire_name: str
    fingerprint: str
    error: str
    total: Capped
    dead: Capped
    retrying: Capped
    first_at: datetime
    last_at: datetime
    hours: tuple[int, ...]
    back_at: datetime | None
    acknowledged_at: datetime | None
    acknowledged_by: str
    note: str
    #: The jobs among ``dead`` that no pump could start.
    quarantined: Capped = ZERO

    @property
    def came_back(self) -> bool:
        """Whether the failure returned after it had stopped, and nobody has acknowledged that."""
        return self.back_at is not None and not self.is_acknowledged

    @property
    def is_acknowledged(self) -> bool:
        """Whether an operator has acknowledged the failure, and it has not come back since."""
        at, back_at = self.acknowledged_at, self.back_at
        return at is not None and (back_at is None or back_at <= at)


class Sample(NamedTuple):
    """One failed attempt as an example of a failure. Its message and traceback are sensitive."""

    id: int
    job_id: UUID
    message: str | None
    traceback: str | None
    #: The classes of the root causes, among a few attempts with the same message.
    causes: tuple[str, ...] = ()


class FailureMessage(NamedTuple):
    """The jobs of a failure that have the same error message. ``text`` is sensitive.

    ``code`` selects these jobs, and ``attempts`` has the IDs of a few of their attempts, the last
    one first.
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


class _Said(NamedTuple):
    """The error message of one job's last failed attempt."""

    failure: int
    state: JobState
    outcome: int
    message: str | None


class Trial(NamedTuple):
    """The results of a trial, in which an operator requeued only the first jobs of a failure."""

    at: datetime
    actor_name: str
    succeeded: int
    failed: int
    #: The number of jobs that have not run since the requeue.
    waiting: int
    #: The job that requeues the rest.
    rest: Job | None

    @property
    def number(self) -> int:
        """The number of jobs in the trial, without deleted ones."""
        return self.succeeded + self.failed + self.waiting


class _Part(NamedTuple):
    """Counts of the jobs with one failure (type and fingerprint) that last failed in one hour."""

    failure: int
    hour: int
    number: int
    dead: int
    quarantined: int
    last_at: datetime


# The conditions repeat those of the partial index exactly, because SQLite requires that.
_SAME_FAILURE: Final = (
    "j.wire_name = f.wire_name AND j.fingerprint = f.fingerprint AND j.state IN {may_fail}"
)
_JOBS: Final = "{job} j{index:backwave_job_failing}"
# A subquery and not EXISTS, which the planner would answer by reading the whole index.
_GROUPS: Final = f"""
FROM {{failure}} f WHERE (SELECT j.id FROM {_JOBS} WHERE {_SAME_FAILURE} LIMIT 1) IS NOT NULL
ORDER BY f.last_at DESC LIMIT {MAX_GROUPS}"""  # noqa: S608 - constants
_NEWEST: Final = f"""
SELECT j.state, j.failed_at FROM {_JOBS} WHERE {_SAME_FAILURE}
ORDER BY j.failed_at DESC LIMIT {CAP + 1}"""  # noqa: S608 - constants
_COUNTS: Final = """count(*) AS number,
  sum(CASE WHEN n.state IN ('dead_lettered', 'quarantined') THEN 1 ELSE 0 END) AS dead,
  sum(CASE WHEN n.state = 'quarantined' THEN 1 ELSE 0 END) AS quarantined,
  max(n.failed_at) AS last_at"""
_NAMES: Final = Statement("SELECT f.id, f.wire_name, f.fingerprint" + _GROUPS)
_OF_ONE: Final = _NEWEST.replace("f.wire_name", "%(wire_name)s").replace(
    "f.fingerprint", "%(print)s"
)
_PARTS_OF_EACH: Final = for_each(
    "groups",
    f"""
SELECT %(id)s AS failure, {{hours_since:n.failed_at}} AS hour, {_COUNTS}
FROM ({_OF_ONE}) n GROUP BY 2
""",  # noqa: S608 - constants
    _Part,
    fields=("id", "wire_name", "print"),
)


def _parts_in_steps(executor: Executor, parameters: Mapping[str, Any]) -> list[_Part]:
    return _PARTS_OF_EACH(executor, {**parameters, "groups": executor.fetch(_NAMES, {})})


PARTS: Final = Statement(
    f"""
SELECT f.id AS failure, p.* FROM (SELECT f.* {_GROUPS}) f CROSS JOIN LATERAL (
  SELECT {{hours_since:n.failed_at}} AS hour, {_COUNTS}
  FROM ({_NEWEST}) n GROUP BY {{hours_since:n.failed_at}}) p
""",  # noqa: S608 - constants
    _Part,
    without_lateral=f"""
WITH f AS MATERIALIZED (
  SELECT f.id, f.wire_name, f.fingerprint,
    (SELECT min(n.failed_at) FROM ({_NEWEST}) n) AS since {_GROUPS})
SELECT f.id AS failure, {{hours_since:n.failed_at}} AS hour, {_COUNTS}
FROM f JOIN {{job}} n ON {_SAME_FAILURE.replace("j.", "n.")} AND n.failed_at >= f.since
GROUP BY f.id, {{hours_since:n.failed_at}}
""",  # noqa: S608 - constants
    stepwise=_parts_in_steps,
)
_LAST_JOBS: Final = f"""
SELECT j.id FROM {_JOBS} WHERE {_SAME_FAILURE} ORDER BY j.failed_at DESC LIMIT %(most)s"""  # noqa: S608 - constants
_SAID: Final = f"l.state, o.id AS outcome, substr(o.message, 1, {MAX_READ}) AS message"
_LAST_ATTEMPT: Final = """JOIN {outcome} o ON o.id = (
  SELECT p.id FROM {outcome} p WHERE p.job_id = l.id AND p.run <= l.run AND p.kind IN {failing}
  ORDER BY p.run DESC LIMIT 1)"""
_LAST_RUNS: Final = _LAST_JOBS.replace("j.id", "j.id, j.run, j.state")
MESSAGES: Final = Statement(
    f"""
SELECT f.id AS failure, {_SAID} FROM {{failure}} f CROSS JOIN LATERAL ({_LAST_RUNS}) l
{_LAST_ATTEMPT} WHERE f.id {{any:failures}}
""",  # noqa: S608 - constants
    _Said,
    without_lateral=f"""
SELECT f.id AS failure, {_SAID} FROM {{failure}} f CROSS JOIN {{job}} l ON l.id IN ({_LAST_JOBS})
{_LAST_ATTEMPT} WHERE f.id {{any:failures}}
""",  # noqa: S608 - constants
    stepwise=for_each(
        "groups",
        f"SELECT %(id)s AS failure, {_SAID} FROM ({_LAST_RUNS}) l {_LAST_ATTEMPT}".replace(  # noqa: S608 - constants
            "f.wire_name", "%(wire_name)s"
        ).replace("f.fingerprint", "%(print)s"),
        _Said,
        fields=("id", "wire_name", "print"),
    ),
)


def failure_groups(*, now: datetime) -> list[FailureRow]:
    """Return the failing jobs grouped by type and fingerprint, the largest group first.

    This takes two statements, and returns only the ``MAX_GROUPS`` most recent groups.
    """
    parts: dict[int, list[_Part]] = defaultdict(list)
    for part in default_store().executor.fetch(PARTS, {"now": now}):
        parts[part.failure].append(part)
    groups = FailureGroup.objects.using(get_config().database).filter(pk__in=parts)
    rows = [_row(group, parts[group.pk]) for group in groups]
    return sorted(rows, key=lambda row: (-row.total.number, row.wire_name, row.key))


def errors_of(jobs: Sequence[Job]) -> dict[UUID, str]:
    """Return the exception class of each failing job by its ID, in at most one statement."""
    failing = [job for job in jobs if job.fingerprint and job.state in FAILING_STATES]
    groups = FailureGroup.objects.using(get_config().database).filter(
        wire_name__in={job.wire_name for job in failing},
        fingerprint__in={job.fingerprint for job in failing},
    )
    errors = {(group.wire_name, group.fingerprint): group.error_class for group in groups}
    return {job.pk: errors.get((job.wire_name, job.fingerprint or ""), "") for job in failing}


def failure_messages(rows: Sequence[FailureRow]) -> dict[str, list[FailureMessage]]:
    """Map each failure's key to its error messages, the commonest first, in one statement.

    This reads up to ``CAP`` jobs in all, so of a large failure only the newest ones. A tenant
    gets no messages, because failures belong to all tenants together.
    """
    if tenant_tags():
        return {row.key: [] for row in rows}
    most = CAP
    while sum(min(row.total.number, most) for row in rows) > CAP:
        most = most * 3 // 4
    groups = [(int(row.key), row.wire_name, row.fingerprint) for row in rows]
    given = {"groups": groups, "failures": [int(row.key) for row in rows], "most": most}
    alike: dict[tuple[str, str], list[_Said]] = defaultdict(list)
    for said in default_store().executor.fetch(MESSAGES, given):
        alike[str(said.failure), fold(said.message)].append(said)
    found: dict[str, list[FailureMessage]] = {row.key: [] for row in rows}
    for (key, folded), jobs in sorted(alike.items(), key=lambda each: (-len(each[1]), each[0])):
        text = sum_up([said.message for said in jobs])
        dead = sum(said.state in FAILURES for said in jobs)
        attempts = sorted((said.outcome for said in jobs), reverse=True)
        few = tuple(attempts[:: len(attempts) // _SAMPLES + 1])
        found[key].append(FailureMessage(code_of(folded), text, dead, len(jobs) - dead, few))
    return found


def failure_samples(messages: Mapping[str, Sequence[FailureMessage]]) -> dict[str, Sample]:
    """Map each failure's key to the last attempt with its commonest message (sensitive data)."""
    keys = {pk: key for key, each in messages.items() if each for pk in each[0].attempts}
    attempts = Outcome.objects.using(get_config().database).filter(pk__in=keys).order_by("pk")
    found: dict[str, Sample] = {}
    causes: defaultdict[str, set[str]] = defaultdict(set)
    for row in attempts.values_list("pk", "job_id", "message", "traceback"):
        key = keys[row[0]]
        causes[key].update(line.partition(":")[0] for line in raised_in(row[3])[:1])
        found[key] = Sample(*row, causes=tuple(sorted(causes[key])))
    return found


def failure_trials(rows: Sequence[FailureRow]) -> dict[str, Trial]:
    """Return the trial of each failure by its key, if the failure's last requeue was a trial."""
    alias = get_config().database
    log = OperatorAction.objects.using(alias)
    last: dict[tuple[str, str], OperatorAction] = {}
    for action in log.filter(target_kind="jobs", target="").order_by("-pk")[:_MAX_ACTIONS]:
        if action.action == "requeue" and action.source != "trial":
            chosen = action.before.get("type", ""), action.before.get("fingerprint", "")
            last.setdefault(chosen, action)
    keys = {(row.wire_name, row.fingerprint): row.key for row in rows}
    trials = {
        keys[chosen]: action
        for chosen, action in last.items()
        if chosen in keys and sum(action.after.values()) <= TRIAL
    }
    if not trials:
        return {}
    parts = log.filter(part_of__in=[action.pk for action in trials.values()], result="done")
    tried: dict[int | None, list[UUID]] = defaultdict(list)
    for whole, job_id in parts.values_list("part_of_id", "target"):
        tried[whole].append(UUID(job_id))
    ids = [job_id for some in tried.values() for job_id in some]
    jobs = Job.objects.using(alias).only("state", "failed_at").in_bulk(ids)
    edges = Dependency.objects.using(alias).filter(parent_id__in=ids, child__wire_name=TRIAL_TYPE)
    # A job may have been in several trials. The last one replaces the others here.
    following = edges.order_by("pk").values_list("parent_id", "child_id", "child__state")
    rests = {parent: Job(pk=child, state=state) for parent, child, state in following}
    return {
        key: _trial(action, [jobs[job_id] for job_id in tried[action.pk] if job_id in jobs], rests)
        for key, action in trials.items()
    }


def _trial(action: OperatorAction, jobs: Sequence[Job], rests: Mapping[UUID, Job]) -> Trial:
    succeeded = sum(job.state == JobState.SUCCEEDED for job in jobs)
    failed = sum(job.failed_at is not None and job.failed_at > action.at for job in jobs)
    rest = rests.get(jobs[0].pk) if jobs else None
    return Trial(
        action.at, action.actor_name, succeeded, failed, len(jobs) - succeeded - failed, rest
    )


def _row(group: FailureGroup, parts: Sequence[_Part]) -> FailureRow:
    number = sum(part.number for part in parts)
    dead = sum(part.dead for part in parts)
    hours = [0] * HOURS
    for part in parts:
        if part.hour < HOURS:
            hours[max(part.hour, 0)] += part.number
    return FailureRow(
        key=str(group.pk),
        wire_name=group.wire_name,
        fingerprint=group.fingerprint,
        error=group.error_class or kind_label(group.fingerprint),
        total=Capped(min(number, CAP), more=number > CAP),
        dead=_part(dead, of=number),
        retrying=_part(number - dead, of=number),
        first_at=group.first_at,
        last_at=max(part.last_at for part in parts),
        hours=tuple(hours),
        back_at=group.back_at,
        acknowledged_at=group.acknowledged_at,
        acknowledged_by=group.acknowledged_by,
        note=group.note,
        quarantined=_part(sum(part.quarantined for part in parts), of=number),
    )


def _part(number: int, *, of: int) -> Capped:
    """Return ``number`` as a count, or as a rounded lower bound if the total ``of`` is capped."""
    if of <= CAP:
        return Capped(number, more=False)
    return Capped(number // 1_000 * 1_000 or number, more=True)
