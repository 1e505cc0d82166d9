"""How a dismissal is stored: an operator has closed a failed job without running it again.

The job's ``dismissed_ending`` repeats its ``terminal_at``, and the job is dismissed only while the
two are equal. So a dismissal lapses with any requeue, even by a release that knows nothing of it.

The job's fingerprint also gets a prefix. No failure group has such a fingerprint, so the queries
for failures and alerts never read a dismissed job, in this release or an earlier one, and they need
no further index. The next failure overwrites the fingerprint.
"""

from collections.abc import Collection
from datetime import datetime
from typing import Final, NamedTuple, Self
from uuid import UUID

import msgspec
from django.db.models import F, Q

from backwave_django.models import Job
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement

DISMISSED_PREFIX: Final = "dismissed:"
#: With the tests for NULL, this condition is never unknown, so it can be negated and selected.
IS_DISMISSED: Final = Q(
    dismissed_ending__isnull=False, terminal_at__isnull=False, dismissed_ending=F("terminal_at")
)


class Dismissal(msgspec.Struct, frozen=True, kw_only=True):
    """Who has dismissed a job, when and why. The job may be kept for longer than the audit log."""

    at: datetime
    actor_name: str
    reason: str
    #: The job that runs in its place, with corrected arguments.
    corrected_as: UUID | None = None

    @classmethod
    def decode(cls, text: str) -> Self:
        """Parse the ``dismissal`` column of a job."""
        return msgspec.json.decode(text, type=cls)


class _DismissalRow(NamedTuple):
    id: UUID
    dismissal: str


# The caller has these locks already. But at REPEATABLE READ, MySQL shows only a locking read what
# the previous holder of a lock has committed.
_SELECT_DISMISSALS: Final = Statement(
    "SELECT j.id, j.dismissal FROM {job} j{index:PRIMARY}"
    " WHERE j.id {any:jobs} AND j.dismissed_ending = j.terminal_at {lock:j}",
    _DismissalRow,
)
_PLAIN_FINGERPRINT_SQL: Final = f"REPLACE(fingerprint, '{DISMISSED_PREFIX}', '')"
# The outer REPLACE is a concatenation that all databases spell alike, and that keeps a NULL.
_SAVE_DISMISSAL: Final = Statement(
    f"""
UPDATE {{job}}{{index:PRIMARY}} SET dismissed_ending = terminal_at, dismissal = %(dismissal)s,
  fingerprint = REPLACE('{DISMISSED_PREFIX}*', '*', {_PLAIN_FINGERPRINT_SQL})
WHERE id {{any:jobs}}
"""  # noqa: S608 - constants
)
#: The assignments with which a requeue ends a job's dismissal.
CLEAR_DISMISSAL_SQL: Final = (
    f"dismissed_ending = NULL, dismissal = NULL, fingerprint = {_PLAIN_FINGERPRINT_SQL}"
)


def is_dismissed(job: Job) -> bool:
    """Return whether a job that the ORM has read is dismissed."""
    return job.terminal_at is not None and job.dismissed_ending == job.terminal_at


def get_dismissal(job: Job) -> Dismissal | None:
    """Return the dismissal of a job that the ORM has read, or ``None`` if it is not dismissed."""
    return Dismissal.decode(job.dismissal) if is_dismissed(job) and job.dismissal else None


def read_dismissals(session: Session, job_ids: Collection[UUID]) -> dict[UUID, Dismissal]:
    """Return the dismissals of those locked jobs that are dismissed."""
    if not job_ids:
        return {}
    rows = session.executor.fetch(_SELECT_DISMISSALS, {"jobs": sorted(job_ids)})
    return {row.id: Dismissal.decode(row.dismissal) for row in rows}


def save_dismissal(session: Session, job_ids: Collection[UUID], dismissal: Dismissal) -> None:
    """Dismiss failed jobs that the caller has locked."""
    if job_ids:
        text = msgspec.json.encode(dismissal).decode()
        session.executor.execute(_SAVE_DISMISSAL, {"jobs": sorted(job_ids), "dismissal": text})
