"""Waits that free their worker: for a time, for an event, and for other jobs.

A wait saves what it waits for, and ends the attempt as a snooze. The next attempt starts from the
top of the function, and finds each wait by its name. A wait that is found ignores its arguments.
"""

from collections.abc import Iterable, Sequence
from datetime import datetime, timedelta
from functools import partial
from typing import Any, Final, Protocol, TypeVar, cast, runtime_checkable
from uuid import UUID

from msgspec import Struct
from msgspec.structs import replace

from backwave_django import telemetry
from backwave_django.core.bounds import MAX_WORKFLOW_CHARS
from backwave_django.core.durations import ZERO, as_delay
from backwave_django.core.errors import JobGone, UsageError, WaitTimeout
from backwave_django.core.lifecycle.checkpoints import (
    TIMED_OUT,
    Checkpoint,
    SavedValue,
    Wait,
    WaitKind,
    encode_end,
    encode_waits,
    event_key,
)
from backwave_django.core.lifecycle.job import NewJob
from backwave_django.core.lifecycle.workflows import NewWorkflow
from backwave_django.core.signals import Released, Suspended
from backwave_django.jobs import ports
from backwave_django.jobs.handles import JobHandle, set_record
from backwave_django.jobs.ids import new_id
from backwave_django.jobs.payload.codec import decode, encode
from backwave_django.jobs.ports import JobRecord
from backwave_django.jobs.runtime.calls import Calls, running_call
from backwave_django.jobs.runtime.checkpoints import Checkpoints
from backwave_django.jobs.runtime.durable.parts import (
    EndedParts,
    iterators_of,
    new_jobs,
    read_ended_parts,
    skip_batch,
)
from backwave_django.jobs.tags import carrier
from backwave_django.jobs.validators import check_wait_name, validate_instant

R_co = TypeVar("R_co", covariant=True)

#: A job with several gathers is scheduled, so it needs a due time. An ended part wakes it earlier.
_MULTI_GATHER_RECHECK_DELAY: Final = timedelta(days=1)
_MAX_WAITS_LOGGED: Final = 5
_DESCRIPTIONS_BY_WAIT_KIND: Final = {
    WaitKind.SNOOZE: "sleeping at {name!r} until {until:%Y-%m-%d %H:%M:%S %Z}",
    WaitKind.EVENT: "waiting for the event {name!r} until {until:%Y-%m-%d %H:%M:%S %Z}",
    WaitKind.GATHER: "waiting for the jobs of {name!r}",
}


class Call(Protocol[R_co]):
    """A job with its arguments, such as ``resize.s(42)``, as ``ctx.gather`` takes it."""

    def enqueue(self) -> JobHandle[R_co]:
        """Enqueue one job."""

    def new_step(self) -> NewJob:
        """Build the job, without storing it."""


@runtime_checkable
class _WaitStore(Protocol):
    """The store methods that durable waits need. The store of a direct call lacks them."""

    def now(self) -> datetime: ...
    def await_jobs(self, gathered: Sequence[UUID]) -> None: ...


class Begun(Struct, eq=False):
    """A durable wait that the job function has reached, with the event or jobs that may end it.

    ``parts`` are the jobs of a gather, as last read, or from a saved snapshot if ``is_fixed``.
    """

    wait: Wait
    event: SavedValue | None = None
    parts: Sequence[JobRecord] = ()
    is_fixed: bool = False

    def ended_at(self, now: datetime) -> datetime | None:
        """Return when the wait ended, or ``None`` if it is still going on."""
        if self.wait.until is None:
            end_times = [part.terminal_at for part in self.parts]
            return None if None in end_times else max(filter(None, end_times), default=now)
        if self.event is not None:
            return self.wait.until if self.event.value == TIMED_OUT else self.event.saved_at
        return self.wait.until if self.wait.until <= now else None


class Waits:
    """Runs one attempt's ``snooze``, ``wait_for`` and ``gather``.

    These are not available in a function that is called directly.
    """

    def __init__(self, checkpoints: Checkpoints, calls: Calls, *, wire_name: str) -> None:
        if not isinstance(checkpoints.store, _WaitStore):
            raise UsageError(
                f"{wire_name} was called directly, so it cannot wait and start again: enqueue it; "
                "in a test, run it with a Harness"
            )
        self._checkpoints = checkpoints
        self._calls = calls
        self._store: _WaitStore = checkpoints.store
        self._wire_name = wire_name
        #: The iterators that replayed gathers have not consumed.
        self._unconsumed_iterators: dict[int, object] = {}
        self.now: Final = self._store.now

    def begin_snooze(self, name: str, until: object) -> Begun:
        """Save and return the wait for a ``ctx.snooze`` call.

        A replay gets the wait that was saved before.
        """
        saved = self._begin(WaitKind.SNOOZE, name)
        if saved is not None:
            return Begun(_restore_timed_wait(WaitKind.SNOOZE, name, saved))
        wait = Wait(WaitKind.SNOOZE, name, self._end_of("until", until))
        with self._checkpoints.saving():
            self._save_wait_end_time(wait)
        return Begun(wait)

    def begin_wait_for(self, name: str, timeout: object) -> Begun:
        """Start the wait for a ``ctx.wait_for`` call.

        A replay gets the wait that an earlier attempt started.
        """
        saved = self._begin(WaitKind.EVENT, name)
        event = self._checkpoints.take(event_key(name))
        if saved is not None:
            return Begun(_restore_timed_wait(WaitKind.EVENT, name, saved), event)
        wait = Wait(WaitKind.EVENT, name, self._end_of("timeout", timeout))
        with self._checkpoints.saving():
            self._save_wait_end_time(wait)
            # The job is late. Had it been on time, the sender would have got a conflict.
            if event and isinstance(timeout, datetime) and event.saved_at > timeout:
                event = event._replace(value=TIMED_OUT)
                timed_out = Checkpoint(event.name, TIMED_OUT, saves=event.saves)
                self._checkpoints.save(timed_out, differs=False)
        return Begun(wait, event)

    def begin_gather(self, name: str, calls: Iterable[Any]) -> Begun:
        """Enqueue the jobs of a ``ctx.gather`` call.

        A replay gets the jobs that an earlier attempt enqueued.
        """
        saved = self._begin(WaitKind.GATHER, name)
        wait = Wait(WaitKind.GATHER, name)
        if saved is None:
            if self._unconsumed_iterators and not self._unconsumed_iterators.keys().isdisjoint(
                iterators_of(calls)
            ):
                raise self._checkpoints.refuse(
                    f"the gather {name!r} shares an iterator with an earlier one, and would get "
                    "the same items after a replay: pass lists"
                )
            return Begun(wait, parts=_read_gathered_jobs(self._start(name, new_jobs(calls))))
        self._unconsumed_iterators |= skip_batch(calls)
        if (snapshot := read_ended_parts(self._checkpoints, name)) is not None:
            return Begun(wait, parts=snapshot, is_fixed=True)
        ids = [UUID(hex_id) for hex_id in cast("list[str]", decode(saved.value))]
        return Begun(wait, parts=_read_gathered_jobs(ids))

    def wait(self, pending: Begun) -> Any:
        """Return the result of a wait in a sync job.

        If the wait is not over, this ends the attempt.
        """
        if pending.ended_at(self.now()) is None:
            raise self.suspend([pending])
        return self.finish(pending)

    def look_again(self, waits: Sequence[Begun]) -> None:
        """Refresh each of ``waits`` with its event or gathered jobs from the database."""
        event_waits = {
            event_key(candidate.wait.name): candidate
            for candidate in waits
            if candidate.wait.kind is WaitKind.EVENT
        }
        for event in self._checkpoints.store.read(list(event_waits)) if event_waits else ():
            event_waits[event.name].event = event
        for pending in waits:
            pending.parts = _read_gathered_jobs([part.id for part in pending.parts])

    def finish(self, pending: Begun) -> Any:
        """Return the result of a wait that is over, or raise ``WaitTimeout``."""
        wait = pending.wait
        if wait.kind is WaitKind.GATHER:
            if pending.parts and not pending.is_fixed:
                self._checkpoints.mark(EndedParts(wait.name, pending.parts))
            return [set_record(JobHandle(record.id), record) for record in pending.parts]
        if wait.kind is WaitKind.SNOOZE:
            return None
        value = (
            self._time_out(event_key(wait.name)) if pending.event is None else pending.event.value
        )
        if value == TIMED_OUT:
            raise WaitTimeout(f"event {wait.name!r} was not sent by {wait.until}")
        return decode(value)

    def suspend(self, waits: Sequence[Begun]) -> Suspended:
        """Save what the job waits for, and return the exception that ends its attempt."""
        checkpoints, saved_waits = (
            self._checkpoints,
            [_attach_last_pending_job(pending) for pending in waits],
        )
        with checkpoints.saving():
            for name, text in encode_waits(saved_waits).items():
                existing = checkpoints.saved.rows.get(name)
                checkpoint = Checkpoint(name, text, saves=0 if existing is None else existing.saves)
                checkpoints.save(checkpoint, differs=False)
            if gathered := [part.id for pending in waits for part in pending.parts]:
                self._store.await_jobs(gathered)
        remaining_times = [
            wait.until - self.now() for wait in saved_waits if wait.until is not None
        ]
        delay = min(
            remaining_times, default=_MULTI_GATHER_RECHECK_DELAY if len(saved_waits) > 1 else ZERO
        )
        descriptions = (
            _DESCRIPTIONS_BY_WAIT_KIND[logged.kind].format(name=logged.name, until=logged.until)
            for logged in saved_waits[:_MAX_WAITS_LOGGED]
        )
        return checkpoints.end(Suspended(max(delay, ZERO), ", and ".join(descriptions)))

    def _begin(self, kind: WaitKind, name: str) -> SavedValue | None:
        checkpoints = self._checkpoints
        checkpoints.begin_step(check_wait_name(name))
        if (call := running_call.get()) is not None:
            raise checkpoints.refuse(
                f"the wait {name!r} is inside the remembered call {call!r}, which would be made "
                "twice: wait before or after ctx.remember()"
            )
        if checkpoints.has_left_loop:
            raise checkpoints.refuse(
                f"the wait {name!r} follows a loop of chunks() that was left before its end, and "
                "a later attempt would continue that loop: to pause it, raise backwave.Snooze"
            )
        self._calls.reach_wait()
        saved = checkpoints.take(kind.key(name))
        if saved is None:
            checkpoints.check_continues()
            checkpoints.end_if_cancelled()
        return saved

    def _start(self, name: str, jobs: Sequence[NewJob]) -> list[UUID]:
        """Enqueue the jobs of a gather, and return their IDs.

        The IDs are saved in the same transaction.
        """
        workflow_name = f"{self._wire_name} {name}"[-MAX_WORKFLOW_CHARS:]
        flow = NewWorkflow(id=new_id(), name=workflow_name, steps={})
        insert = carrier.guarded(partial(ports.get_ports().intake.start_workflow, flow))
        with self._checkpoints.saving():
            members = [replace(job, workflow=flow.id) for job in jobs]
            ids = [enqueued.id for enqueued in telemetry.send(members, insert)] if jobs else []
            self._save_wait(
                WaitKind.GATHER, name, encode([job_id.hex for job_id in ids], where=name)
            )
            if ids:
                self._store.await_jobs(ids)
        return ids

    def _end_of(self, option: str, value: object) -> datetime:
        if isinstance(value, datetime):
            return validate_instant(option, value)
        # "The time that is left" is negative for a job that starts late.
        duration = max(value, ZERO) if isinstance(value, timedelta) else value
        return self.now() + as_delay(duration, option=option)

    def _save_wait_end_time(self, wait: Wait) -> None:
        assert wait.until is not None, "only a gather has no end time"
        self._save_wait(wait.kind, wait.name, encode_end(wait.until))

    def _save_wait(self, kind: WaitKind, name: str, encoded: str) -> None:
        self._checkpoints.save(Checkpoint(kind.key(name), encoded), differs=True)

    def _time_out(self, key: str) -> str:
        """Record that an event has timed out, unless the event arrived first.

        Returns the value that ends up saved: the timeout marker or the event's value.
        """
        checkpoints = self._checkpoints
        # As progress, this would lock the job, which a sender does before it saves its event.
        with checkpoints.saving(with_marks=False):
            if checkpoints.try_save(Checkpoint(key, TIMED_OUT), differs=False):
                return TIMED_OUT
        for event in checkpoints.store.read([key]):
            return event.value
        raise checkpoints.end(Released("nothing was saved: the lease is lost"))


def _restore_timed_wait(kind: WaitKind, name: str, saved: SavedValue) -> Wait:
    """Return a wait with the end time that it got when the job first reached it."""
    return Wait(kind, name, datetime.fromisoformat(str(decode(saved.value))))


def _read_gathered_jobs(ids: Sequence[UUID]) -> Sequence[JobRecord]:
    records = ports.get_ports().ancestors.records(ids) if ids else ()
    for deleted_id in set(ids) - {record.id for record in records}:
        raise JobGone(deleted_id)
    return records


def _attach_last_pending_job(pending: Begun) -> Wait:
    """Return the wait with ``part`` set to the job that will probably end last.

    The wait is unchanged if it has no unfinished gathered jobs.
    """
    unfinished = [(part.due_at, part.id) for part in pending.parts if part.terminal_at is None]
    return replace(pending.wait, part=max(unfinished)[1]) if unfinished else pending.wait
