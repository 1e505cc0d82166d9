"""The states of a job, and the causes of its end.

``tests/support/core/transitions.py`` lists the changes of state that a job may make.
"""

import warnings
from enum import StrEnum
from typing import Final

#: The names that an earlier release has stored for some causes.
_RENAMED_CAUSES: Final = {
    "returned": "succeeded",
    "attempts": "failed",
    "timeout": "timed_out",
    "output": "output_refused",
    "deadline": "expired",
}
#: What users call the states by mistake, mostly after other job systems.
_MISTAKEN_NAMES_BY_STATE: Final = {
    "scheduled": ("pending", "queued", "enqueued", "ready", "waiting", "retry", "retrying"),
    "leased": ("running", "started", "active"),
    "succeeded": ("success", "successful", "done", "finished", "complete", "completed"),
    "dead_lettered": ("failed", "failure", "error", "dead", "dead_letter", "deadlettered"),
    "cancelled": ("canceled", "revoked"),
}
_STATE_BY_MISTAKEN_NAME: Final = {
    word: state for state, words in _MISTAKEN_NAMES_BY_STATE.items() for word in words
}


class JobState(StrEnum):
    """The state of a job. The last five states mean that the job has finished.

    Comparing a state with a common but incorrect name, such as ``"failed"``, returns ``False`` and
    issues a warning.

    >>> add.enqueue(1, 2).wait(5).state is backwave.JobState.SUCCEEDED
    True
    """

    SCHEDULED = "scheduled"
    AWAITING = "awaiting"
    LEASED = "leased"
    SUCCEEDED = "succeeded"
    DEAD_LETTERED = "dead_lettered"
    QUARANTINED = "quarantined"
    EXPIRED = "expired"
    CANCELLED = "cancelled"

    def __eq__(self, other: object) -> bool:
        if type(other) is str and other not in _STATE_NAMES:
            _warn_if_mistaken_state_name(other)
        return str.__eq__(self, other)

    def __ne__(self, other: object) -> bool:
        if type(other) is str and other not in _STATE_NAMES:
            _warn_if_mistaken_state_name(other)
        return str.__ne__(self, other)

    __hash__ = str.__hash__


_STATE_NAMES: Final = frozenset(state.value for state in JobState)


def describe_state(state: JobState) -> str:
    """Return the words that follow "is" in a message about a state, as the admin has them."""
    words = {
        JobState.AWAITING: "waiting for parents",
        JobState.LEASED: "running",
        JobState.DEAD_LETTERED: "dead-lettered",
    }
    return words.get(state, state.value)


def _warn_if_mistaken_state_name(name: str) -> None:
    normalized = name.lower().replace("-", "_").replace(" ", "_")
    intended = normalized if normalized in _STATE_NAMES else _STATE_BY_MISTAKEN_NAME.get(normalized)
    if intended:
        warnings.warn(f'no job has the state "{name}": did you mean "{intended}"?', stacklevel=3)


class Cause(StrEnum):
    """Why a job finished: the result of its last attempt, or who cancelled it.

    Unfinished jobs have no cause.

    >>> divide.enqueue(1, 0).wait(5).cause
    <Cause.FAILED: 'failed'>
    """

    # As the kinds of outcomes:
    SUCCEEDED = "succeeded"
    FAILED = "failed"
    TIMED_OUT = "timed_out"
    GAVE_UP = "gave_up"
    LAPSED = "lapsed"
    CRASHED = "crashed"
    OUTPUT_REFUSED = "output_refused"
    UNROUTABLE = "unroutable"
    UNDECODABLE = "undecodable"
    EXPIRED = "expired"
    # It was interrupted too often, or was interrupted and must not start twice:
    INTERRUPTED = "interrupted"
    # Cancelled:
    OPERATOR = "operator"
    PARENT = "parent"
    SUPERSEDED = "superseded"
    JOB = "job"

    @classmethod
    def _missing_(cls, value: object) -> Cause | None:
        """Read the names that an earlier release has written into rows and events."""
        if isinstance(value, str) and value in _RENAMED_CAUSES:
            return cls(_RENAMED_CAUSES[value])
        return None

    def __eq__(self, other: object) -> bool:
        if type(other) is str and str.__eq__(self, _RENAMED_CAUSES.get(other, "")):
            # An answer would mislead: ``cause != "returned"`` would be true for a success.
            raise ValueError(f'no cause is named "{other}": compare with "{self}"')
        return str.__eq__(self, other)

    def __ne__(self, other: object) -> bool:
        is_equal = self.__eq__(other)
        return is_equal if is_equal is NotImplemented else not is_equal

    __hash__ = str.__hash__


TERMINAL_JOB_STATES = frozenset(
    {
        JobState.SUCCEEDED,
        JobState.DEAD_LETTERED,
        JobState.QUARANTINED,
        JobState.EXPIRED,
        JobState.CANCELLED,
    }
)

#: Terminal states that an operator may requeue. A success is run again as a new job.
REQUEUEABLE_STATES = TERMINAL_JOB_STATES - {JobState.SUCCEEDED}

#: States from which an operator may cancel without waiting for a job function.
CANCELLABLE_STATES = frozenset({JobState.SCHEDULED, JobState.AWAITING})
