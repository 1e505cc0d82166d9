"""Warnings for code whose operator action names something that does not exist.

The action still applies, because a later deploy may bring the name. The admin and the commands
check names themselves, so only actors from code get these warnings.
"""

from collections.abc import Iterable
from difflib import get_close_matches
from typing import Final

from backwave_django.conf import get_config
from backwave_django.core.actions import ActionAnswer, ActionResult, Actor, ScheduleActionResult
from backwave_django.core.bounds import ALL_QUEUES, MAX_BATCH
from backwave_django.core.limits.keys import parse_queue_key, queue_key
from backwave_django.jobs.declare.registry import declared_limits, registry
from backwave_django.logs import SafeLogger
from backwave_django.models import Job, Schedule, Workflow
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement

logger = SafeLogger("backwave.job")

_SOURCES_OF_CODE: Final = frozenset({"code", "api"})
_MAX_SCHEDULES_COMPARED: Final = 200
_IN_QUEUE_SQL: Final = "SELECT 1 FROM {job} j WHERE j.state = 'scheduled' AND j.queue = %(queue)s"
#: Jobs with and without a limit key are in separate indexes.
_SELECT_JOB_IN_QUEUE: Final = (
    Statement(_IN_QUEUE_SQL + " AND j.limit_key IS NULL LIMIT 1"),
    Statement(_IN_QUEUE_SQL + " AND j.limit_key IS NOT NULL LIMIT 1"),
)


def warn_of_unknown_queue(session: Session, queue: str, actor: Actor) -> None:
    """Warn if no group, job type or waiting job has ``queue``."""
    if actor.source not in _SOURCES_OF_CODE or queue == ALL_QUEUES:
        return
    known = _get_declared_queues()
    if queue in known or any(
        session.executor.fetch(select, {"queue": queue}) for select in _SELECT_JOB_IN_QUEUE
    ):
        return
    advice = "; it is a job type" if registry.declared(queue) else _suggest(queue, known)
    logger.warning("no group, job type or waiting job has the queue %r%s", queue, advice)


def warn_of_unknown_limit_key(session: Session, key: str, actor: Actor) -> None:
    """Warn if a limit on ``key`` would apply to no job."""
    if (queue := parse_queue_key(key)) is not None:
        warn_of_unknown_queue(session, queue, actor)
        return
    if actor.source not in _SOURCES_OF_CODE:
        return
    declared = declared_limits()
    # Either a declared key or pattern covers ``key``, or ``key`` is a pattern that covers a
    # declared key.
    is_declared = any(declared.limits.iter_matching_keys(key)) or (
        key.endswith("*") and any(name.startswith(key[:-1]) for name in declared.limits.by_key)
    )
    if is_declared:
        return
    if key in _get_declared_queues():
        logger.warning("%r is a queue: to limit it, pass the key %r", key, queue_key(key))
    else:
        advice = _suggest(key, declared.limits.by_key)
        logger.warning("no job type has the limit key %r%s", key, advice)


def warn_of_unknown_schedule(session: Session, answer: ScheduleActionResult, actor: Actor) -> None:
    """Warn if an action has found no schedule of its name."""
    if actor.source in _SOURCES_OF_CODE and answer.result is ActionResult.GONE:
        names = Schedule.objects.using(session.executor.using).values_list("pk", flat=True)
        advice = _suggest(answer.name, names.order_by("pk")[:_MAX_SCHEDULES_COMPARED])
        logger.warning("no schedule is named %r, so nothing was changed%s", answer.name, advice)


def warn_of_other_ids(session: Session, answers: Iterable[ActionAnswer], actor: Actor) -> None:
    """Warn if an action has found no job because an ID is a workflow's or a Celery task's."""
    gone = [answer.job_id for answer in answers if answer.result is ActionResult.GONE][:MAX_BATCH]
    if actor.source not in _SOURCES_OF_CODE or not gone:
        return
    using = session.executor.using
    message = "%s is the ID of %s, so nothing was changed: for its jobs, call find_jobs(%s=...)"
    for found in Workflow.objects.using(using).filter(pk__in=gone).values_list("pk", flat=True):
        logger.warning(message, found, "a workflow", "workflow")
    tasks = Job.objects.using(using).filter(about__in=map(str, gone))
    for task_id in tasks.filter(wire_name__startswith="celery:").values_list("about", flat=True):
        logger.warning(message, task_id, "a Celery task", "about")


def _get_declared_queues() -> set[str]:
    return {*get_config().queues, *(job_type.queue for job_type in registry.all())}


def _suggest(name: str, known: Iterable[str]) -> str:
    matches = get_close_matches(name, list(known), n=1)
    return f"; did you mean {matches[0]!r}?" if matches else ""
