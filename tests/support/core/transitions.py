"""The legal state transitions of a job. The memory store and the audits enforce them."""

from backwave_django.core.lifecycle.states import JobState

TRANSITIONS: dict[JobState | None, frozenset[JobState]] = {
    None: frozenset({JobState.SCHEDULED, JobState.AWAITING, JobState.CANCELLED}),
    JobState.SCHEDULED: frozenset(
        {JobState.LEASED, JobState.EXPIRED, JobState.DEAD_LETTERED, JobState.CANCELLED}
    ),
    # Only a late duplicate succeeds without running.
    JobState.AWAITING: frozenset({JobState.SCHEDULED, JobState.SUCCEEDED, JobState.CANCELLED}),
    JobState.LEASED: frozenset(
        {
            JobState.SCHEDULED,
            JobState.AWAITING,
            JobState.SUCCEEDED,
            JobState.DEAD_LETTERED,
            JobState.QUARANTINED,
            JobState.CANCELLED,
        }
    ),
    # Only a workflow's retry in place may run a success again, with all its descendants.
    JobState.SUCCEEDED: frozenset({JobState.SCHEDULED, JobState.AWAITING}),
    JobState.DEAD_LETTERED: frozenset({JobState.SCHEDULED, JobState.AWAITING}),
    JobState.QUARANTINED: frozenset({JobState.SCHEDULED, JobState.AWAITING}),
    JobState.EXPIRED: frozenset({JobState.SCHEDULED, JobState.AWAITING}),
    JobState.CANCELLED: frozenset({JobState.SCHEDULED, JobState.AWAITING}),
}


def is_legal_transition(before: JobState | None, after: JobState) -> bool:
    """Return whether a job may change from ``before`` (``None`` for a new job) to ``after``."""
    return after in TRANSITIONS[before]
