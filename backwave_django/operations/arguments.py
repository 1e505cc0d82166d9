"""What all operator actions share: their jobs, actor and time, and the entry in the audit log.

The *actor* is who performs an action. Its ``source`` says through what: for example, "admin",
"code", or "trial" for the job that finishes a trial requeue.
"""

# Some annotations name classes that only type checkers import.
from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from datetime import datetime
from itertools import islice
from typing import TYPE_CHECKING, Any, Final
from uuid import UUID

from django.db.models import QuerySet

from backwave_django import monitor
from backwave_django.conf import get_config
from backwave_django.core import bounds
from backwave_django.core.actions import ActionAnswer, Actor, WorkflowAnswer
from backwave_django.core.errors import InvalidOption
from backwave_django.core.lifecycle.job import IfDuplicate
from backwave_django.core.lifecycle.states import (
    CANCELLABLE_STATES,
    REQUEUEABLE_STATES,
    TERMINAL_JOB_STATES,
    JobState,
)
from backwave_django.core.lifecycle.workflows import FAILED_STATES
from backwave_django.core.strings import strip_invisible
from backwave_django.jobs.validators import build_actor
from backwave_django.logs import SafeLogger
from backwave_django.models import Job, OperatorAction
from backwave_django.store import default_store

if TYPE_CHECKING:  # These need ``django.contrib.auth`` to be installed.
    from django.contrib.auth.base_user import AbstractBaseUser
    from django.contrib.auth.models import AnonymousUser

logger = SafeLogger("backwave.job")

#: The states of jobs that each action on jobs applies to.
STATES: Final = {
    "cancel": frozenset(JobState) - TERMINAL_JOB_STATES,
    "requeue": REQUEUEABLE_STATES,
    "rerun": frozenset({JobState.SUCCEEDED}),
    "dismiss": FAILED_STATES,
    "run_now": frozenset({JobState.SCHEDULED}),
    "move": CANCELLABLE_STATES,
    "delete": TERMINAL_JOB_STATES,
}


def actor_for(
    user: AbstractBaseUser | AnonymousUser, *, reason: str = "", source: str = "admin"
) -> Actor:
    """Return the actor for a logged-in user."""
    return Actor(
        name=user.get_username()[: bounds.MAX_ACTOR_CHARS],
        source=source,
        user_id=None if user.pk is None else str(user.pk),
        reason=reason.strip(),
    )


OTHER_TENANT_WARNING: Final = (
    "%s %s was not changed, because it is not this tenant's: use the public schema"
)


def create_audit_log_entry(
    action: str, target_kind: str, actor: Actor, **fields: Any
) -> OperatorAction:
    """Create an audit log entry, whose result is ``done`` by default."""
    actor_fields = {"actor_name": actor.name, "actor_id": actor.user_id, "source": actor.source}
    defaults = {
        "action": action,
        "target_kind": target_kind,
        "reason": actor.reason,
        "result": "done",
    }
    return OperatorAction.objects.using(get_config().database).create(
        **actor_fields | defaults | fields
    )


def validate_queue_name(raw_name: str, *, existing_rows: QuerySet[Any] | None = None) -> str:
    """Validate a queue name, and return it without surrounding whitespace.

    ``existing_rows`` is a query for rows that are stored under the exact string. If it finds one,
    the name is returned unchanged, so that such a row can still be addressed.
    """
    name = strip_invisible(raw_name)
    if (
        name != raw_name
        and existing_rows is not None
        and existing_rows.using(get_config().database).exists()
    ):
        return raw_name
    if not name or len(name) > bounds.MAX_QUEUE_CHARS:
        raise InvalidOption(
            "queue", raw_name, f"must have 1 to {bounds.MAX_QUEUE_CHARS} characters"
        )
    return name


def to_actor(actor: Actor | str, reason: str) -> Actor:
    """Return the actor for the audit log. Raises ``InvalidOption``."""
    if not isinstance(actor, Actor):
        actor = build_actor(actor, reason)
    elif reason:
        actor = replace(actor, reason=build_actor(actor.name, reason).reason)
    if len(actor.reason) > bounds.MAX_REASON_CHARS:
        hint = f"must have at most {bounds.MAX_REASON_CHARS:,} characters"
        raise InvalidOption("reason", f"{actor.reason[:20]}…", hint)
    return actor


def to_time(now: datetime | None) -> datetime:
    """Return ``now``, or the database's time if it is ``None``."""
    return default_store().clock() if now is None else now


def filter_current_tenant_jobs(job_ids: Iterable[UUID]) -> list[UUID]:
    """Return the jobs that do not belong to another tenant."""
    foreign = default_store().other_tenants_job_ids(pk__in=(ids := list(job_ids)))
    return [job_id for job_id in ids if job_id not in foreign]


def iter_slices(job_ids: Iterable[UUID]) -> Iterator[Sequence[UUID]]:
    """Yield the IDs in slices that fit into one statement."""
    remaining = iter(job_ids)
    while id_slice := tuple(islice(remaining, bounds.MAX_BATCH)):
        yield id_slice


def find_started_at_most_once(job_ids: Iterable[UUID]) -> set[UUID]:
    """Return the ``at_most_once`` jobs that a requeue would start a second time."""
    jobs = monitor.started_at_most_once_jobs().exclude(state=JobState.SUCCEEDED.value)
    return {
        job_id
        for id_slice in iter_slices(job_ids)
        for job_id in jobs.filter(pk__in=id_slice).values_list("pk", flat=True)
    }


def put_lines_in_order(job_ids: Iterable[UUID]) -> Iterator[UUID]:
    """Yield the jobs, with those that belong to lines at the end, the oldest first.

    A requeued job joins the end of its line, so this keeps the order of a line across slices.
    """
    jobs = Job.objects.using(get_config().database).filter(if_duplicate=IfDuplicate.WAIT.value)
    in_line: set[UUID] = set()
    for id_slice in iter_slices(job_ids):
        in_line.update(jobs.filter(pk__in=id_slice).values_list("pk", flat=True))
        yield from (job_id for job_id in id_slice if job_id not in in_line)
    yield from sorted(in_line)


def run_in_write_transaction[T](function: Callable[..., T], *args: Any, **kwargs: Any) -> T:
    """Call ``function`` in a transaction that may write after it has read, also on SQLite.

    After a deadlock, the transaction is rolled back and ``function`` is called again.
    """
    store = default_store()

    def run() -> T:
        with store.executor.transaction():
            store.take_write_lock()
            return function(*args, **kwargs)

    return store.call_with_deadlock_retries(run)


def warn_code_of_leftovers(
    answer: ActionAnswer | WorkflowAnswer, *, subject: str, actor: Actor
) -> None:
    """Warn of the parts, gathering jobs and received events that an action has left as they were.

    The admin and the commands show these to the operator. Code may ignore the result, so it gets a
    line in the log instead.
    """
    if actor.source not in {"code", "trial"}:
        return
    if answer.parts_left:
        message = "the action on %s left out %d of its parts: with_parts=True includes them"
        logger.warning(message, subject, len(answer.parts_left))
    if isinstance(answer, ActionAnswer) and answer.gatherers_left:
        message = "the requeue of %s left out the jobs that died of it, %s: see with_gatherers=True"
        logger.warning(message, subject, ", ".join(map(str, answer.gatherers_left)))
    if answer.kept_events:
        message = "%s will not wait again for the events %s: drop_events=True discards them"
        logger.warning(message, subject, list(answer.kept_events))
