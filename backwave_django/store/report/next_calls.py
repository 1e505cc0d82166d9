"""Gives a job the new arguments and options with which it has asked to be retried.

Celery's ``retry()`` may change a task's arguments, queue and other options. The outcome carries
these as its *next call*; see ``NextCall``.
"""

import json
from collections.abc import Sequence
from datetime import datetime
from typing import Final, NamedTuple
from uuid import UUID

from backwave_django.core.lifecycle.outcomes import Outcome
from backwave_django.jobs.masking.quotes import JobSecrets
from backwave_django.store.hints import announce_due_jobs
from backwave_django.store.kept_slots import keep_or_free_slots
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement


class _CallRow(NamedTuple):
    wire_name: str
    payload: str
    progress: str | None


class _HistoryRow(NamedTuple):
    id: int
    message: str | None
    traceback: str | None
    log: str | None


_UPDATE_CALL: Final = Statement(
    """
UPDATE {job} SET payload = %(payload)s, queue = %(queue)s, priority = %(priority)s,
  deadline = %(deadline)s, own_timeout_seconds = %(own_timeout_seconds)s, limit_key = %(limit_key)s
WHERE id = %(job)s
"""
)
_SELECT_CALL: Final = Statement(
    "SELECT j.wire_name, j.payload, j.progress FROM {job} j WHERE j.id = %(job)s", _CallRow
)
_SELECT_HISTORY: Final = Statement(
    "SELECT o.id, o.message, o.traceback, o.log FROM {outcome} o WHERE o.job_id = %(job)s",
    _HistoryRow,
)
_UPDATE_HISTORY: Final = Statement(
    "UPDATE {outcome} SET message = %(message)s, traceback = %(traceback)s, log = %(log)s"
    " WHERE id = %(id)s"
)
_UPDATE_PROGRESS: Final = Statement("UPDATE {job} SET progress = %(progress)s WHERE id = %(job)s")


def save_next_calls(session: Session, applied: Sequence[Outcome], *, now: datetime) -> None:
    """Replace the calls of the jobs whose outcomes have a ``next_call``.

    Call this in the transaction that has applied the outcomes, and so has locked their jobs.
    """
    new_keys = {each.job_id: each.next_call.limit_key for each in applied if each.next_call}
    # A job that keeps a limit's slot between attempts gives it up if its new key needs another.
    limit_keys = keep_or_free_slots(session, new_keys)
    calls = []
    due_levels = []
    for outcome in applied:
        if (call := outcome.next_call) is None:
            continue
        if call.drops_secrets:
            _mask_history(session, outcome.job_id)
        limit_key = limit_keys[outcome.job_id]
        calls.append(call._asdict() | {"job": outcome.job_id, "limit_key": limit_key})
        if outcome.due_at is not None and outcome.due_at <= now:
            due_levels.append((call.queue, -call.priority))
    session.executor.execute_many(_UPDATE_CALL, calls)
    # The reporting pump may not serve the job's new queue.
    announce_due_jobs(session, due_levels)


def _mask_history(session: Session, job_id: UUID) -> None:
    """Mask the secrets of a job's present payload for good, in all that its attempts have stored.

    The admin finds the secrets to mask in a job's current payload, so it would miss those that the
    new payload lacks. This reads the whole history, so a job that gets a new secret with each of
    thousands of retries is slow to report.
    """
    executor = session.executor
    (job,) = executor.fetch(_SELECT_CALL, {"job": job_id})
    mask = JobSecrets(job.wire_name, job.payload).mask_quotes
    changed = []
    for row in executor.fetch(_SELECT_HISTORY, {"job": job_id}):
        row_id, *texts = row
        masked = _HistoryRow(row_id, *(text and mask(text) for text in texts))
        if masked != row:
            changed.append(masked._asdict())
    executor.execute_many(_UPDATE_HISTORY, changed)
    if job.progress is not None:
        done, total, message, *data = json.loads(job.progress)
        progress = json.dumps([done, total, mask(message), *data])
        executor.execute(_UPDATE_PROGRESS, {"job": job_id, "progress": progress})
