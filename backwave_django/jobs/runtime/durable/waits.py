"""Waits that free their worker: for a time, for an event, and for other jobs.

These are ``ctx.snooze``, ``ctx.wait_for`` and ``ctx.gather``. A wait saves what it waits for in a
``Checkpoint`` row, and ends the attempt by raising ``Suspended``. The next attempt finds each wait
by its name, with its original end time or jobs.

A ``begin_*`` method returns a ``PendingWait``. If that is over, ``get_result_or_raise`` gives its
result, and otherwise ``suspend`` ends the attempt.

Reaching a new wait counts as progress of the job, so it is saved with ``differs=True``. All other
rows here are bookkeeping. To overwrite a row, a checkpoint must have that row's count of ``saves``.
"""

import json
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import datetime, timedelta
from functools import cached_property, partial
from typing import Any, Final, Protocol, cast, runtime_checkable
from uuid import UUID

from msgspec import Struct
from msgspec.structs import replace

from backwave_django import telemetry
from backwave_django.core.bounds import MAX_WORKFLOW_CHARS
from backwave_django.core.durations import ZERO, as_delay
from backwave_django.core.errors import JobGone, UsageError, WaitTimeout
from backwave_django.core.lifecycle.checkpoints import (
    CHOICES_CHECKPOINT,
    EVENT_TIMED_OUT,
    PROGRESS_CHECKPOINT,
    PROGRESS_COUNT_CHECKPOINT,
    Checkpoint,
    StoredCheckpoint,
    Wait,
    WaitKind,
    encode_wait_deadline,
    encode_waits,
    event_key,
)
from backwave_django.core.lifecycle.job import NewJob
from backwave_django.core.lifecycle.workflows import NewWorkflow
from backwave_django.core.signals import Cancelled, PartFailed, Released, Suspended
from backwave_django.jobs import ports
from backwave_django.jobs.handles import JobHandle, guard_output, raise_unless_succeeded, set_record
from backwave_django.jobs.ids import new_id
from backwave_django.jobs.payload.codec import decode, encode
from backwave_django.jobs.records import JobRecord
from backwave_django.jobs.runtime.checkpoints import AttemptCheckpoints
from backwave_django.jobs.runtime.durable.choices import encode_choices
from backwave_django.jobs.runtime.durable.parts import (
    GatherSnapshot,
    build_gather_jobs,
    consume_islices_on_replay,
    find_source_iterators,
    read_gather_snapshot,
    refuse_parts_that_need_kept_keys,
)
from backwave_django.jobs.runtime.progress import AttemptProgress
from backwave_django.jobs.runtime.remembered_calls import RememberedCalls, current_remembered_call
from backwave_django.jobs.tags import carry_hooks
from backwave_django.jobs.validators import check_wait_name, validate_instant
from backwave_django.logs import warn_of_mistake

#: A job that waits for several gathers at once is in the ``scheduled`` state, so it needs a due
#: time. The end of a part wakes it earlier.
_MULTI_GATHER_RECHECK_DELAY: Final = timedelta(days=1)
_MAX_WAITS_LOGGED: Final = 5
REPEATED_EFFECT_WARNING: Final = (
    "%s %s again, because each replay repeats the code before the wait %r: do that inside the call "
    "of a ctx.remember()"
)
CHANGED_CALLS_WARNING: Final = (
    "%s has other calls for the gather %r in its replay, so they no longer match the parts: get "
    "their rows and arguments with ctx.remember()"
)
_DESCRIPTIONS_BY_WAIT_KIND: Final = {
    WaitKind.SNOOZE: "sleeping at {name!r} until {until:%Y-%m-%d %H:%M:%S %Z}",
    WaitKind.EVENT: "waiting for the event {name!r} until {until:%Y-%m-%d %H:%M:%S %Z}",
    WaitKind.GATHER: "waiting for the jobs of {name!r}",
}

#: Functions that are called at each wait. They get its name, its calls if it is a gather, the set
#: of ``effects`` that the job has had outside its steps, and ``is_replay``. A ``Harness`` adds one.
wait_listeners: Final[list[Callable[..., None]]] = []


class GatherableSignature[R](Protocol):
    """A job with its arguments, such as ``resize.s(42)``, as ``ctx.gather`` takes it."""

    def enqueue(self) -> JobHandle[R]:
        """Enqueue one job."""

    def new_step(self) -> NewJob:
        """Build the job, without storing it."""


@runtime_checkable
class _WaitStore(Protocol):
    """The store methods that durable waits need. The store of a direct call lacks them."""

    def now(self) -> datetime: ...
    def is_cancel_requested(self) -> bool: ...
    def await_jobs(self, gathered: Sequence[UUID]) -> None: ...
    def find_kept_keys(self) -> Mapping[str, str]: ...


class PendingWait(Struct, eq=False):
    """A durable wait that the job function has reached, with the event or jobs that may end it.

    ``parts`` are the jobs of a gather, as last read, or from a saved snapshot if
    ``is_from_snapshot``. With ``raises``, they must all succeed.
    """

    wait: Wait
    event: StoredCheckpoint | None = None
    parts: Sequence[JobRecord] = ()
    is_from_snapshot: bool = False
    raises: bool = False
    #: The encoded values that the admin offers for the event, by their labels.
    choices: Mapping[str, str] | None = None

    def ended_at(self, now: datetime) -> datetime | None:
        """Return when the wait ended, or ``None`` if it is still going on."""
        if self.wait.until is None:
            # Only a gather has no end time. It ends with the last of its parts.
            end_times = [part.terminal_at for part in self.parts]
            return None if None in end_times else max(filter(None, end_times), default=now)
        if self.event is not None:
            return self.wait.until if self.event.value == EVENT_TIMED_OUT else self.event.saved_at
        return self.wait.until if self.wait.until <= now else None


class DurableWaits:
    """Runs one attempt's ``snooze``, ``wait_for`` and ``gather``.

    These are not available in a function that is called directly.
    """

    def __init__(
        self,
        checkpoints: AttemptCheckpoints,
        calls: RememberedCalls,
        *,
        progress: AttemptProgress,
        effects: set[str],
        wire_name: str,
    ) -> None:
        if not isinstance(checkpoints.store, _WaitStore):
            raise UsageError(
                f"{wire_name} was called directly, so it cannot wait and start again: enqueue it; "
                "in a test, run it with a Harness"
            )
        self._checkpoints = checkpoints
        self._calls = calls
        self._store: _WaitStore = checkpoints.store
        self._progress = progress
        #: What the job function has done outside its steps, since its last wait.
        self._effects = effects
        self._wire_name = wire_name
        #: The iterators that replayed gathers have not consumed.
        self._unconsumed_iterators: dict[int, object] = {}
        #: The parts that this attempt has last made its job wait for.
        self._awaited_ids: list[UUID] = []
        self.now: Final = self._store.now

    def begin_snooze(self, name: str, until: object) -> PendingWait:
        """Save and return the wait for a ``ctx.snooze`` call.

        A replay gets the wait that was saved before.
        """
        saved = self._begin_wait_step(WaitKind.SNOOZE, name)
        if saved is not None:
            return PendingWait(_restore_timed_wait(WaitKind.SNOOZE, name, saved))
        wait = Wait(WaitKind.SNOOZE, name, self._resolve_end_time("until", until))
        with self._checkpoints.save_transaction():
            self._save_wait_end_time(wait)
        return PendingWait(wait)

    def begin_wait_for(self, name: str, timeout: object, choices: object) -> PendingWait:
        """Start the wait for a ``ctx.wait_for`` call.

        A replay gets the wait that an earlier attempt started.
        """
        offered = None if choices is None else encode_choices(choices)
        saved = self._begin_wait_step(WaitKind.EVENT, name)
        event = self._checkpoints.take(event_key(name))
        if saved is not None:
            return PendingWait(
                _restore_timed_wait(WaitKind.EVENT, name, saved), event, choices=offered
            )
        wait = Wait(WaitKind.EVENT, name, self._resolve_end_time("timeout", timeout))
        with self._checkpoints.save_transaction():
            self._save_wait_end_time(wait)
            # The event came after the timeout, but before the job reached this wait. It counts as
            # timed out, just as it would if the job had been waiting already.
            if event and isinstance(timeout, datetime) and event.saved_at > timeout:
                event = event._replace(value=EVENT_TIMED_OUT)
                timed_out = Checkpoint(event.name, EVENT_TIMED_OUT, saves=event.saves)
                self._checkpoints.save(timed_out, differs=False)
        return PendingWait(wait, event, choices=offered)

    def begin_gather(self, name: str, calls: Iterable[Any], *, raises: bool) -> PendingWait:
        """Enqueue the jobs of a ``ctx.gather`` call.

        A replay gets the jobs that an earlier attempt enqueued.
        """
        saved = self._begin_wait_step(WaitKind.GATHER, name, calls)
        wait = Wait(WaitKind.GATHER, name)
        if saved is None:
            # A replayed gather does not read its iterator, so a new one would begin at its items.
            if self._unconsumed_iterators and not self._unconsumed_iterators.keys().isdisjoint(
                find_source_iterators(calls)
            ):
                raise self._checkpoints.make_fatal_replay_error(
                    f"the gather {name!r} shares an iterator with an earlier one, and would get "
                    "the same items after a replay: pass lists"
                )
            jobs = build_gather_jobs(calls)
            refuse_parts_that_need_kept_keys(jobs, self._store.find_kept_keys)
            ids = self._enqueue_gathered_jobs(name, jobs)
            return PendingWait(wait, parts=_read_gathered_jobs(ids), raises=raises)
        hex_ids = cast("list[str]", decode(saved.value))
        # Only lists and tuples are counted. Counting another iterable would run the project's code,
        # which is left to the test harness.
        if (type(calls) is list or type(calls) is tuple) and len(calls) != len(hex_ids):
            warn_of_mistake(CHANGED_CALLS_WARNING, self._wire_name, name)
        self._unconsumed_iterators |= consume_islices_on_replay(calls)
        if (snapshot := read_gather_snapshot(self._checkpoints, name)) is not None:
            return PendingWait(wait, parts=snapshot, is_from_snapshot=True, raises=raises)
        return PendingWait(wait, parts=_read_gathered_jobs(list(map(UUID, hex_ids))), raises=raises)

    def wait(self, pending: PendingWait) -> Any:
        """Return the result of a wait in a sync job.

        If the wait is not over, this ends the attempt.
        """
        if pending.ended_at(self.now()) is None:
            raise self.suspend([pending])
        return self.get_result_or_raise(pending)

    def refresh_pending_waits(self, waits: Sequence[PendingWait]) -> None:
        """Refresh each of ``waits`` with its event or gathered jobs from the database."""
        event_waits = {
            event_key(candidate.wait.name): candidate
            for candidate in waits
            if candidate.wait.kind is WaitKind.EVENT
        }
        if event_waits:
            for event in self._checkpoints.store.read(list(event_waits)):
                event_waits[event.name].event = event
        for pending in waits:
            pending.parts = _read_gathered_jobs([part.id for part in pending.parts])

    def get_result_or_raise(self, pending: PendingWait) -> Any:
        """Return the result of a wait that is over, or raise ``WaitTimeout`` or ``JobFailed``."""
        wait = pending.wait
        if wait.kind is WaitKind.GATHER:
            if pending.parts and not pending.is_from_snapshot:
                self._checkpoints.queue_markers(GatherSnapshot(wait.name, pending.parts))
            if pending.raises:
                for part in pending.parts:
                    raise_unless_succeeded(part, PartFailed)
            handles = (set_record(JobHandle(record.id), record) for record in pending.parts)
            return [guard_output(handle, PartFailed) for handle in handles]
        if wait.kind is WaitKind.SNOOZE:
            return None
        if pending.event is None:
            value = self._save_timeout_unless_event_arrived(event_key(wait.name))
        else:
            value = pending.event.value
        if value == EVENT_TIMED_OUT:
            raise WaitTimeout(f"event {wait.name!r} was not sent by {wait.until}")
        self._checkpoints.on_step_result(wait.name, value)
        return self._checkpoints.decode(value, where=f"event {wait.name!r}")

    def suspend(self, waits: Sequence[PendingWait]) -> Suspended:
        """Save what the job waits for, and return the exception that ends its attempt.

        The admin's choices for events are saved too, and so is the job's progress, under the name
        of the first wait, for ``_restore_progress``. The job is due again when the first timed wait
        ends. A single gather needs no delay, because its unfinished parts hold the job back.
        """
        checkpoints = self._checkpoints
        saved_waits = [_wait_with_slowest_gathered_job(pending) for pending in waits]
        values = encode_waits(saved_waits)
        if choices := {pending.wait.name: pending.choices for pending in waits if pending.choices}:
            values[CHOICES_CHECKPOINT] = json.dumps(choices)
        if (data := self._progress.stored_data) is not None:
            values[PROGRESS_CHECKPOINT] = encode({saved_waits[0].name: data}, where="progress data")
        progress = self._progress.stored
        if progress and (progress.done or progress.total or progress.message):
            count = {saved_waits[0].name: [progress.done, progress.total, progress.message]}
            values[PROGRESS_COUNT_CHECKPOINT] = encode(count, where="progress")
        with checkpoints.save_transaction():
            for name, text in values.items():
                existing = checkpoints.saved.rows.get(name)
                checkpoint = Checkpoint(name, text, saves=0 if existing is None else existing.saves)
                checkpoints.save(checkpoint, differs=False)
            gathered = [part.id for pending in waits for part in pending.parts]
            if gathered and gathered != self._awaited_ids:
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
        return checkpoints.record_ending_error(
            Suspended(max(delay, ZERO), ", and ".join(descriptions))
        )

    def _begin_wait_step(
        self, kind: WaitKind, name: str, calls: object = ()
    ) -> StoredCheckpoint | None:
        """Check that the job may wait here. Return the saved wait in a replay, or else ``None``."""
        checkpoints = self._checkpoints
        checkpoints.begin_step(check_wait_name(name))
        if (call := current_remembered_call.get()) is not None:
            raise checkpoints.make_fatal_replay_error(
                f"the wait {name!r} is inside the remembered call {call!r}, which would be made "
                "twice: wait before or after ctx.remember()"
            )
        if checkpoints.has_left_loop:
            raise checkpoints.make_fatal_replay_error(
                f"the wait {name!r} follows a chunks() loop that was exited early, and a later "
                "attempt would continue that loop: to pause it, raise backwave.Snooze"
            )
        self._calls.mark_errors_handled_at_wait()
        saved = checkpoints.take(kind.key(name))
        for listener in wait_listeners:
            listener(name, calls, effects=self._effects, is_replay=saved is not None)
        if saved is None:
            checkpoints.raise_if_cannot_continue()
            checkpoints.raise_if_cancel_requested()
        else:
            self._restore_progress(name, saved)
            if effects := " and ".join(sorted(self._effects)):
                self._effects.clear()
                warn_of_mistake(REPEATED_EFFECT_WARNING, self._wire_name, effects, name)
        return saved

    def _restore_progress(self, name: str, wait: StoredCheckpoint) -> None:
        """Report the progress that the job had when it paused at this wait.

        A replay may skip the code that reported it, such as a remembered call.
        """
        saved = {
            key: value_by_wait.get(name)
            for key, (run, value_by_wait) in self._saved_progress.items()
            if run >= wait.run  # A requeue may have begun the wait anew.
        }
        self._progress.restore(saved.get(PROGRESS_COUNT_CHECKPOINT), saved.get(PROGRESS_CHECKPOINT))

    @cached_property
    def _saved_progress(self) -> dict[str, tuple[int, dict[str, Any]]]:
        """For each checkpoint of progress, the run that saved it, and its value by wait name."""
        return {
            key: (saved.run, cast("dict[str, Any]", decode(saved.value)))
            for key in (PROGRESS_COUNT_CHECKPOINT, PROGRESS_CHECKPOINT)
            if (saved := self._checkpoints.take(key))
        }

    def _enqueue_gathered_jobs(self, name: str, jobs: Sequence[NewJob]) -> list[UUID]:
        """Enqueue the jobs of a gather, and return their IDs.

        The IDs are saved in the same transaction.
        """
        workflow_name = f"{self._wire_name} {name}"[-MAX_WORKFLOW_CHARS:]
        flow = NewWorkflow(id=new_id(), name=workflow_name, steps={})
        insert = carry_hooks.with_tenant_key_check(
            partial(ports.get_ports().enqueue_store.start_workflow, flow)
        )
        with self._checkpoints.save_transaction():
            members = [replace(job, workflow=flow.id) for job in jobs]
            ids = []
            if members:
                ids = [part.id for part in telemetry.insert_in_producer_span(members, insert)]
            self._save_wait(
                WaitKind.GATHER, name, encode([job_id.hex for job_id in ids], where=name)
            )
            # The save has locked the lease. So a cancellation has either come before and is seen
            # here, or comes after the commit and finds the parts.
            if self._store.is_cancel_requested():
                raise self._checkpoints.record_ending_error(Cancelled("stop requested: operator"))
            if ids:
                self._store.await_jobs(ids)
        self._awaited_ids = ids
        return ids

    def _resolve_end_time(self, option: str, value: object) -> datetime:
        if isinstance(value, datetime):
            return validate_instant(option, value)
        # A job may pass ``deadline - now``, which is negative if the job has started late.
        duration = max(value, ZERO) if isinstance(value, timedelta) else value
        return self.now() + as_delay(duration, option=option)

    def _save_wait_end_time(self, wait: Wait) -> None:
        assert wait.until is not None, "only a gather has no end time"
        self._save_wait(wait.kind, wait.name, encode_wait_deadline(wait.until))

    def _save_wait(self, kind: WaitKind, name: str, encoded: str) -> None:
        self._checkpoints.save(Checkpoint(kind.key(name), encoded), differs=True)

    def _save_timeout_unless_event_arrived(self, key: str) -> str:
        """Record that an event has timed out, unless the event arrived first.

        Returns the value that ends up saved: the timeout marker or the event's value.
        """
        checkpoints = self._checkpoints
        # The timeout is saved with ``differs=False``. Counting it as progress would lock the job's
        # row, which the sender of an event locks before it saves that event.
        with checkpoints.save_transaction(with_markers=False):
            if checkpoints.try_save(Checkpoint(key, EVENT_TIMED_OUT), differs=False):
                return EVENT_TIMED_OUT
        if events := checkpoints.store.read([key]):
            return events[0].value
        raise checkpoints.record_ending_error(Released("nothing was saved: the lease is lost"))


def _restore_timed_wait(kind: WaitKind, name: str, saved: StoredCheckpoint) -> Wait:
    """Return a wait with the end time that it got when the job first reached it."""
    return Wait(kind, name, datetime.fromisoformat(str(decode(saved.value))))


def _read_gathered_jobs(ids: Sequence[UUID]) -> Sequence[JobRecord]:
    records = ports.get_ports().ancestors.records(ids) if ids else ()
    if deleted_ids := set(ids) - {record.id for record in records}:
        raise JobGone(min(deleted_ids))
    return records


def _wait_with_slowest_gathered_job(pending: PendingWait) -> Wait:
    """Return the wait with ``part`` set to the job that will probably end last.

    The wait is unchanged if it has no unfinished gathered jobs.
    """
    unfinished = [(part.due_at, part.id) for part in pending.parts if part.terminal_at is None]
    return replace(pending.wait, part=max(unfinished)[1]) if unfinished else pending.wait
