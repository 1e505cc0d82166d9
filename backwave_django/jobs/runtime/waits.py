"""Waits that hold no slot: for a time, for an event, and for other jobs.

A wait saves what it waits for, and ends the attempt as a snooze. The next attempt starts from the
top of the function, and finds each wait by its name.
"""

from __future__ import annotations

from datetime import datetime
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Any, NoReturn, Protocol, TypeVar, cast, runtime_checkable
from uuid import UUID

from msgspec.structs import replace

from backwave_django import telemetry
from backwave_django.core.bounds import (
    MAX_GATHERED,
    MAX_OUTPUT_BYTES,
    MAX_WORKFLOW_CHARS,
)
from backwave_django.core.durations import ZERO, as_delay
from backwave_django.core.errors import InvalidOption, JobGone, UsageError, WaitTimeout
from backwave_django.core.jobs.checkpoints import (
    TIMED_OUT,
    WAITING,
    Checkpoint,
    Wait,
    WaitKind,
    event_key,
)
from backwave_django.core.jobs.states import TERMINAL
from backwave_django.core.jobs.workflows import NewWorkflow
from backwave_django.core.signals import GiveUp, Released, Suspended
from backwave_django.jobs import ports
from backwave_django.jobs.handles import JobHandle
from backwave_django.jobs.ids import new_id
from backwave_django.jobs.payload.codec import decode, encode
from backwave_django.jobs.validators import check_wait_name, validate_instant

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence
    from datetime import timedelta

    from backwave_django.core.jobs.job import NewJob
    from backwave_django.jobs.runtime.checkpoints import Checkpoints


R_co = TypeVar("R_co", covariant=True)


class Call(Protocol[R_co]):
    """A call to enqueue later: ``resize.s(42)``."""

    def enqueue(self) -> JobHandle[R_co]:
        """Make the call once."""

    def new_step(self) -> NewJob:
        """Return the job of the call, which is not stored."""


@runtime_checkable
class _WaitStore(Protocol):
    """What waits need beyond checkpoints. The store of a direct call does not have it."""

    def now(self) -> datetime:
        """Return the time by the pump's clock."""

    def await_jobs(self, gathered: Sequence[UUID]) -> None:
        """Make these jobs the parents of this one, in the open transaction."""


class Waits:
    """The waits of one attempt. Raises ``UsageError`` in a function that is called directly."""

    def __init__(self, checkpoints: Checkpoints, *, wire_name: str) -> None:
        if not isinstance(checkpoints.store, _WaitStore):
            raise UsageError(
                f"{wire_name} was called directly, so it cannot wait and start again: enqueue it; "
                "in a test, run it with a Harness"
            )
        self._checkpoints = checkpoints
        self._store: _WaitStore = checkpoints.store
        self._wire_name = wire_name
        #: The wait that ends this attempt. Waits in other tasks of an async job do not replace it.
        self._ending: Wait | None = None

    def refuse_return(self) -> None:
        """Raise ``GiveUp`` for a function that returns although a wait has ended its attempt."""
        if self._ending is not None:
            raise GiveUp(
                f"the function continued although {self._ending.name!r} was still waiting: do not "
                "put a wait into except BaseException or gather(return_exceptions=True)"
            )

    def snooze(self, name: str, until: object) -> None:
        """See ``JobContext.snooze``."""
        wait = self._timed(WaitKind.SNOOZE, name, _read_end("until", until))
        if not self._is_over(wait):
            self._suspend(wait)

    def wait_for(self, name: str, timeout: object) -> Any:
        """See ``JobContext.wait_for``."""
        wait = self._timed(WaitKind.EVENT, name, _read_end("timeout", timeout))
        event = self._checkpoints.store.load(event_key(name))
        if event is None and not self._is_over(wait):
            self._suspend(wait)
        event = event or self._time_out(event_key(name))
        if event.value == TIMED_OUT:
            raise WaitTimeout(f"event {name!r} was not sent by {wait.until}")
        return decode(event.value)

    def gather(self, name: str, calls: Iterable[Any]) -> list[JobHandle]:
        """See ``JobContext.gather``."""
        wait = Wait(WaitKind.GATHER, check_wait_name(name))
        saved = self._checkpoints.begin_step(name, key=wait.kind.key(name))
        if saved is None:
            return self._start(wait, _new_jobs(calls))
        ids = [UUID(each) for each in cast("list[str]", decode(saved.value))]
        records = ports.get_ports().ancestors.records(ids)
        for gone in set(ids) - {record.id for record in records}:
            raise JobGone(gone)
        if any(record.state not in TERMINAL for record in records):
            self._suspend(wait, ids)
        return [JobHandle(record.id).set_record(record) for record in records]

    def _start(self, wait: Wait, jobs: Sequence[NewJob]) -> list[JobHandle]:
        """Enqueue the jobs of a gather, together with the checkpoint that names them."""
        self._checkpoints.end_if_cancelled()
        name = f"{self._wire_name} {wait.name}"[-MAX_WORKFLOW_CHARS:]
        flow = NewWorkflow(id=new_id(), name=name, steps={})
        start = partial(ports.get_ports().intake.start_workflow, flow)
        with self._checkpoints.saving():
            members = [replace(job, workflow=flow.id) for job in jobs]
            ids = [answer.id for answer in telemetry.send(members, start)] if jobs else []
            self._save(wait, [each.hex for each in ids])
            if not ids:
                return []
            self._save_wait(wait, ids)
        return self._end(wait)

    def _timed(self, kind: WaitKind, name: str, end: datetime | timedelta) -> Wait:
        """Return a wait with the end time that it got when the job first reached it."""
        saved = self._checkpoints.begin_step(check_wait_name(name), key=kind.key(name))
        if saved is not None:
            return Wait(kind, name, datetime.fromisoformat(str(decode(saved.value))))
        until = end if isinstance(end, datetime) else self._store.now() + end
        wait = Wait(kind, name, until)
        with self._checkpoints.saving():
            self._save(wait, until.isoformat())
        return wait

    def _save(self, wait: Wait, value: object) -> None:
        text = encode(value, where=wait.name, limit=MAX_OUTPUT_BYTES)
        self._checkpoints.save(Checkpoint(wait.kind.key(wait.name), text), differs=True)

    def _is_over(self, wait: Wait) -> bool:
        return wait.until is not None and wait.until <= self._store.now()

    def _time_out(self, key: str) -> Checkpoint:
        """Save the timeout, unless the event gets there first. Return the one that is saved."""
        try:
            # As progress, this would lock the job, which a sender does before it saves its event.
            with self._checkpoints.saving():
                self._checkpoints.save(Checkpoint(key, TIMED_OUT), differs=False)
        except Released:
            event = self._checkpoints.store.load(key)
            if event is None:
                raise
            return event
        return Checkpoint(key, TIMED_OUT)

    def _suspend(self, wait: Wait, gathered: Sequence[UUID] = ()) -> NoReturn:
        with self._checkpoints.saving():
            self._save_wait(wait, gathered)
        self._end(wait)

    def _save_wait(self, wait: Wait, gathered: Sequence[UUID]) -> None:
        known = self._checkpoints.store.load(WAITING) or Checkpoint(WAITING, "")
        text = (self._ending or wait).encode()
        self._checkpoints.save(known._replace(value=text), differs=False)
        if gathered:
            self._store.await_jobs(gathered)

    def _end(self, wait: Wait) -> NoReturn:
        self._ending = wait = self._ending or wait
        raise Suspended(ZERO if wait.until is None else wait.until - self._store.now())


def _read_end(option: str, value: object) -> datetime | timedelta:
    if isinstance(value, datetime):
        return validate_instant(option, value)
    return as_delay(value, option=option)


def _new_jobs(calls: Iterable[Any]) -> list[NewJob]:
    hint = "must be calls, such as (resize.s(pk) for pk in photo_ids)"
    try:
        found = iter(calls)
    except TypeError:
        raise InvalidOption("calls", type(calls).__name__, hint) from None
    listed = list(islice(found, MAX_GATHERED + 1))
    if len(listed) > MAX_GATHERED:
        hint = f"must be at most {MAX_GATHERED:,}: give each job several items"
        raise InvalidOption("calls", f"more than {MAX_GATHERED:,}", hint)
    for call in listed:
        if not hasattr(call, "new_step"):
            raise InvalidOption("calls", type(call).__name__, hint)
    return [call.new_step() for call in listed]
