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
_LOOK_AGAIN: Final = timedelta(days=1)
_MOST_LOGGED: Final = 5
_WORDS: Final = {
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
            ends = [part.terminal_at for part in self.parts]
            return None if None in ends else max(filter(None, ends), default=now)
        if self.event is not None:
            return self.wait.until if self.event.value == TIMED_OUT else self.event.saved_at
        return self.wait.until if self.wait.until <= now else None


class Waits:
    """Runs one attempt's ``snooze``, ``wait_for`` and ``gather``. A direct call cannot have one."""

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
        #: The iterators that replayed gathers have not moved forward.
        self._unmoved: dict[int, object] = {}
        self.now: Final = self._store.now

    def begin_snooze(self, name: str, until: object) -> Begun:
        """Save and return the wait for a ``ctx.snooze`` call. A replay gets the saved wait."""
        saved = self._begin(WaitKind.SNOOZE, name)
        if saved is not None:
            return Begun(_read_timed(WaitKind.SNOOZE, name, saved))
        wait = Wait(WaitKind.SNOOZE, name, self._end_of("until", until))
        with self._checkpoints.saving():
            self._save_timed(wait)
        return Begun(wait)

    def begin_wait_for(self, name: str, timeout: object) -> Begun:
        """Start the wait of ``ctx.wait_for``, or find the one that an earlier attempt started."""
        saved = self._begin(WaitKind.EVENT, name)
        event = self._checkpoints.take(event_key(name))
        if saved is not None:
            return Begun(_read_timed(WaitKind.EVENT, name, saved), event)
        wait = Wait(WaitKind.EVENT, name, self._end_of("timeout", timeout))
        with self._checkpoints.saving():
            self._save_timed(wait)
            # The job is late. Had it been on time, the sender would have got a conflict.
            if event and isinstance(timeout, datetime) and event.saved_at > timeout:
                event = event._replace(value=TIMED_OUT)
                late = Checkpoint(event.name, TIMED_OUT, saves=event.saves)
                self._checkpoints.save(late, differs=False)
        return Begun(wait, event)

    def begin_gather(self, name: str, calls: Iterable[Any]) -> Begun:
        """Enqueue the jobs of ``ctx.gather``, or find those that an earlier attempt enqueued."""
        saved = self._begin(WaitKind.GATHER, name)
        wait = Wait(WaitKind.GATHER, name)
        if saved is None:
            if self._unmoved and not self._unmoved.keys().isdisjoint(iterators_of(calls)):
                raise self._checkpoints.refuse(
                    f"the gather {name!r} shares an iterator with an earlier one, and would get "
                    "the same items after a replay: pass lists"
                )
            return Begun(wait, parts=_read_parts(self._start(name, new_jobs(calls))))
        self._unmoved |= skip_batch(calls)
        if (fixed := read_ended_parts(self._checkpoints, name)) is not None:
            return Begun(wait, parts=fixed, is_fixed=True)
        ids = [UUID(each) for each in cast("list[str]", decode(saved.value))]
        return Begun(wait, parts=_read_parts(ids))

    def wait(self, begun: Begun) -> Any:
        """Return the result of a wait in a sync job. Ends the attempt if the wait is not over."""
        if begun.ended_at(self.now()) is None:
            raise self.suspend([begun])
        return self.finish(begun)

    def look_again(self, waits: Sequence[Begun]) -> None:
        """Refresh each of ``waits`` with its event or gathered jobs from the database."""
        asking = {event_key(b.wait.name): b for b in waits if b.wait.kind is WaitKind.EVENT}
        for event in self._checkpoints.store.read(list(asking)) if asking else ():
            asking[event.name].event = event
        for begun in waits:
            begun.parts = _read_parts([part.id for part in begun.parts])

    def finish(self, begun: Begun) -> Any:
        """Return the result of a wait that is over, or raise ``WaitTimeout``."""
        wait = begun.wait
        if wait.kind is WaitKind.GATHER:
            if begun.parts and not begun.is_fixed:
                self._checkpoints.mark(EndedParts(wait.name, begun.parts))
            return [set_record(JobHandle(record.id), record) for record in begun.parts]
        if wait.kind is WaitKind.SNOOZE:
            return None
        value = self._time_out(event_key(wait.name)) if begun.event is None else begun.event.value
        if value == TIMED_OUT:
            raise WaitTimeout(f"event {wait.name!r} was not sent by {wait.until}")
        return decode(value)

    def suspend(self, waits: Sequence[Begun]) -> Suspended:
        """Save what the job waits for, and return the exception that ends its attempt."""
        checkpoints, named = self._checkpoints, [_with_last_part(begun) for begun in waits]
        with checkpoints.saving():
            for name, text in encode_waits(named).items():
                known = checkpoints.saved.rows.get(name)
                value = Checkpoint(name, text, saves=0 if known is None else known.saves)
                checkpoints.save(value, differs=False)
            if gathered := [part.id for begun in waits for part in begun.parts]:
                self._store.await_jobs(gathered)
        ends = [wait.until - self.now() for wait in named if wait.until is not None]
        delay = min(ends, default=_LOOK_AGAIN if len(named) > 1 else ZERO)
        words = (_WORDS[w.kind].format(name=w.name, until=w.until) for w in named[:_MOST_LOGGED])
        return checkpoints.end(Suspended(max(delay, ZERO), ", and ".join(words)))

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
        """Enqueue the jobs of a gather, save their IDs in the same commit, and return the IDs."""
        title = f"{self._wire_name} {name}"[-MAX_WORKFLOW_CHARS:]
        flow = NewWorkflow(id=new_id(), name=title, steps={})
        start = carrier.guarded(partial(ports.get_ports().intake.start_workflow, flow))
        with self._checkpoints.saving():
            members = [replace(job, workflow=flow.id) for job in jobs]
            ids = [answer.id for answer in telemetry.send(members, start)] if jobs else []
            self._save(WaitKind.GATHER, name, encode([each.hex for each in ids], where=name))
            if ids:
                self._store.await_jobs(ids)
        return ids

    def _end_of(self, option: str, value: object) -> datetime:
        if isinstance(value, datetime):
            return validate_instant(option, value)
        # "The time that is left" is negative for a job that starts late.
        length = max(value, ZERO) if isinstance(value, timedelta) else value
        return self.now() + as_delay(length, option=option)

    def _save_timed(self, wait: Wait) -> None:
        assert wait.until is not None, "only a gather has no end time"
        self._save(wait.kind, wait.name, encode_end(wait.until))

    def _save(self, kind: WaitKind, name: str, text: str) -> None:
        self._checkpoints.save(Checkpoint(kind.key(name), text), differs=True)

    def _time_out(self, key: str) -> str:
        """Save that an event timed out, unless it arrived first. Return whichever is saved."""
        checkpoints = self._checkpoints
        # As progress, this would lock the job, which a sender does before it saves its event.
        with checkpoints.saving(with_marks=False):
            if checkpoints.try_save(Checkpoint(key, TIMED_OUT), differs=False):
                return TIMED_OUT
        for event in checkpoints.store.read([key]):
            return event.value
        raise checkpoints.end(Released("nothing was saved: the lease is lost"))


def _read_timed(kind: WaitKind, name: str, saved: SavedValue) -> Wait:
    """Return a wait with the end time that it got when the job first reached it."""
    return Wait(kind, name, datetime.fromisoformat(str(decode(saved.value))))


def _read_parts(ids: Sequence[UUID]) -> Sequence[JobRecord]:
    records = ports.get_ports().ancestors.records(ids) if ids else ()
    for gone in set(ids) - {record.id for record in records}:
        raise JobGone(gone)
    return records


def _with_last_part(begun: Begun) -> Wait:
    """Return the wait with ``part`` set to the gathered job that will probably end last, if any."""
    left = [(part.due_at, part.id) for part in begun.parts if part.terminal_at is None]
    return replace(begun.wait, part=max(left)[1]) if left else begun.wait
