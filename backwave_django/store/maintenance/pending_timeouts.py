"""The timeout of a job, as its lease stores it while the function is still running.

If the pump ends first, whoever ends the lease records that timeout. Otherwise a deploy would give
another run to a job that has no attempts left.
"""

from datetime import datetime
from uuid import UUID

from msgspec import DecodeError, Struct, json, structs

from backwave_django.core.lifecycle.outcomes import Failure, Outcome, OutcomeKind
from backwave_django.core.lifecycle.states import Cause, JobState


class _StoredTimeout(Struct):
    """The stored format. ``due_at`` is ``None`` if the job gets no further attempt."""

    error_class: str
    message: str
    started_at: datetime
    finished_at: datetime
    due_at: datetime | None
    retrying_since: datetime | None
    retry_until: datetime | None
    traceback: str = ""
    log: str | None = None
    #: Whether the job's own code has a transaction open.
    in_transaction: bool = False


def encode_timeout(outcome: Outcome, *, in_transaction: bool = False) -> str:
    """Return the outcome of a timeout as JSON."""
    assert outcome.failure is not None, "a timeout is a failure"
    values = outcome._asdict() | outcome.failure._asdict() | {"in_transaction": in_transaction}
    return json.encode({name: values[name] for name in _StoredTimeout.__struct_fields__}).decode()


def decode_timeout(text: str | None, *, lease_id: UUID, job_id: UUID) -> Outcome | None:
    """Return the outcome that a lease stores, or ``None`` if it has none that can be read."""
    if (stored := _decode(text)) is None:
        return None
    values = structs.asdict(stored)
    del values["in_transaction"]
    failure = Failure(values.pop("error_class"), values.pop("message"), values.pop("traceback"))
    is_final = not values["due_at"]
    return Outcome(
        lease_id=lease_id,
        job_id=job_id,
        kind=OutcomeKind.TIMED_OUT,
        state=JobState.DEAD_LETTERED if is_final else JobState.SCHEDULED,
        cause=Cause.TIMED_OUT if is_final else None,
        failure=failure,
        **values,
    )


def has_open_transaction(text: str | None) -> bool:
    """Return whether a lease's stored timeout says that the job has a transaction open."""
    stored = _decode(text)
    return stored is not None and stored.in_transaction


def _decode(text: str | None) -> _StoredTimeout | None:
    try:
        return json.decode(text or "", type=_StoredTimeout)
    except DecodeError:
        return None
