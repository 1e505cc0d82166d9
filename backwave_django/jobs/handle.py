"""Handles: follow a job, read its output, cancel it, and find out why it is not running."""

from __future__ import annotations

import asyncio
import threading
from typing import TYPE_CHECKING, Any, Final, Generic, Self, overload
from uuid import UUID

from asgiref.sync import sync_to_async
from django.db import connections

from backwave_django.conf import get_config
from backwave_django.core.durations import as_timeout, in_words
from backwave_django.core.errors import InsideTransaction, JobGone, WaitTimeout
from backwave_django.core.states import TERMINAL, Cause, JobState
from backwave_django.jobs import ports
from backwave_django.jobs.actors import actor_of
from backwave_django.jobs.ids import read_id
from backwave_django.jobs.payload import decode

if TYPE_CHECKING:
    from collections.abc import Coroutine, Iterator
    from datetime import datetime

    from typing_extensions import TypeVar

    from backwave_django.core.contract import ActionAnswer
    from backwave_django.core.durations import Duration
    from backwave_django.core.jobs import Enqueued
    from backwave_django.jobs.ports import JobHistory, JobProgress, JobRecord, Reason

    T = TypeVar("T")
    # A bare ``JobHandle`` is one of any output.
    R_co = TypeVar("R_co", covariant=True, default=Any)
else:
    from typing import TypeVar

    R_co = TypeVar("R_co", covariant=True)

_FIRST_LOOK: Final = 0.02
_LAST_LOOK: Final = 0.5


class _Nobodys:
    """No body returns one: only a handle of ``Any`` passes for a handle of it."""


class Output:
    """Reads the output of a handle; of an async body that is what awaiting it gives."""

    @overload
    def __get__(self, handle: None, owner: type[Any]) -> Output: ...
    @overload
    def __get__(self, handle: JobHandle[_Nobodys], owner: type[Any]) -> Any: ...
    @overload
    def __get__(self, handle: JobHandle[Coroutine[Any, Any, T]], owner: type[Any]) -> T | None: ...
    @overload
    def __get__(self, handle: JobHandle[R_co], owner: type[Any]) -> R_co | None: ...
    def __get__(self, handle: JobHandle[Any] | None, owner: type[Any]) -> Any:
        """Return what the function returned or reported, as last read."""
        if handle is None:
            return self
        text = handle.record.output
        return None if text is None else decode(text)


class JobHandle(Generic[R_co]):
    """A job's ID, with the state and output that were last read from the database.

    ``enqueue`` returns a handle. To follow a job later, make one from its ID. ``created`` is true
    if your call created the job. It is false if a job with the same unique key existed, and for
    handles that you make yourself.
    """

    __slots__ = ("_created_at", "_record", "_state", "created", "id")

    def __init__(
        self, job_id: UUID | str, *, state: JobState | None = None, created: bool = False
    ) -> None:
        self.id = read_id(job_id, option="job_id")
        self.created = created
        self._state = state
        self._created_at: datetime | None = None
        self._record: JobRecord | None = None

    def __repr__(self) -> str:
        return f"<JobHandle {self.id}>"

    def __eq__(self, other: object) -> bool:
        return isinstance(other, JobHandle) and other.id == self.id

    def __hash__(self) -> int:
        return hash(self.id)

    def refresh(self) -> Self:
        """Read the job again, and return this handle. Raises ``JobGone`` if it was deleted."""
        record = ports.wired().jobs.read(self.id)
        if record is None:
            raise JobGone(self.id)
        return self.read_as(record)

    async def arefresh(self) -> Self:
        """``refresh`` for async code."""
        return await sync_to_async(self.refresh)()

    def history(self) -> JobHistory:
        """Read the job with its arguments and all its attempts. Raises ``JobGone``."""
        history = ports.wired().jobs.history(self.id)
        if history is None:
            raise JobGone(self.id)
        self.read_as(history.record)
        return history

    async def ahistory(self) -> JobHistory:
        """``history`` for async code."""
        return await sync_to_async(self.history)()

    @property
    def state(self) -> JobState:
        """The state that was last read. Call ``refresh`` to update it. Raises ``JobGone``."""
        return self._state if self._state is not None else self.record.state

    @property
    def created_at(self) -> datetime:
        """When the job was enqueued. Raises ``JobGone``."""
        return self._created_at if self._created_at is not None else self.record.created_at

    @property
    def record(self) -> JobRecord:
        """All fields of the job that were last read. Raises ``JobGone``."""
        if self._record is None:
            self.refresh()
        assert self._record is not None
        return self._record

    #: The value that the job function returned or set as ``ctx.output``, as last read.
    output = Output()

    @property
    def cause(self) -> Cause | None:
        """Why the job ended, as last read, or ``None`` if it has not ended."""
        return self.record.cause

    @property
    def progress(self) -> JobProgress | None:
        """What the running job last reported, as last read; ``None`` if it reported nothing."""
        return self.record.progress

    def cancel(self, *, actor: str, reason: str = "") -> ActionAnswer:
        """Cancel the job. A running job gets a stop request, and stops when its code next checks.

        ``actor`` is the name of the person or program that cancels, for the operator log. The
        ``result`` of the answer is ``done``, ``requested``, ``refused`` or ``gone``.
        """
        return ports.wired().jobs.cancel(self.id, actor=actor_of(actor, reason))

    async def acancel(self, *, actor: str, reason: str = "") -> ActionAnswer:
        """``cancel`` for async code."""
        return await sync_to_async(self.cancel)(actor=actor, reason=reason)

    def explain(self) -> tuple[Reason, ...]:
        """Return the reasons why the job is not running, the decisive one first.

        If the job is running or has ended, the reasons say where it runs, or how it ended. They
        never contain arguments or error messages. Reads the job again. Raises ``JobGone``.
        """
        reasons = ports.wired().jobs.explain(self.id)
        if not reasons:
            raise JobGone(self.id)
        return reasons

    async def aexplain(self) -> tuple[Reason, ...]:
        """``explain`` for async code."""
        return await sync_to_async(self.explain)()

    def wait(self, timeout: Duration) -> Self:
        """Wait until the job has ended, and return this handle.

        ``timeout`` is a ``timedelta`` or a number of seconds. Raises ``WaitTimeout`` if the job has
        not ended by then, and ``JobGone`` if it was deleted. Raises ``InsideTransaction`` inside
        ``transaction.atomic()``, because pumps see the job only after the commit.

        In a test with a ``Harness``, this runs jobs over virtual time, also inside a transaction.
        """
        never = threading.Event()
        for pause in self._looks(timeout):
            never.wait(pause)
        return self

    async def await_(self, timeout: Duration) -> Self:
        """``wait`` for async code."""
        looks = self._looks(timeout)
        look = sync_to_async(lambda: next(looks, None))
        while (pause := await look()) is not None:
            await asyncio.sleep(pause)
        return self

    def _looks(self, timeout: Duration) -> Iterator[float]:
        """Look whether the job has ended, and yield how long to wait until the next look."""
        patience = as_timeout(timeout, option="timeout")
        left = patience.total_seconds()
        pause = _FIRST_LOOK
        advance = ports.wired().advance
        if advance is None:
            self._refuse_inside_transaction()
        elif not self._has_ended():
            advance(patience, self._has_ended)
            left = 0
        while not self._has_ended():
            if left <= 0:
                raise WaitTimeout(
                    f"job {self.id} has not ended after {in_words(patience)}: it is {self.state}"
                )
            yield min(pause, left)
            left -= pause
            pause = min(pause * 2, _LAST_LOOK)

    def _has_ended(self) -> bool:
        return self.refresh().state in TERMINAL

    def _refuse_inside_transaction(self) -> None:
        alias = get_config().database
        if connections[alias].in_atomic_block:
            raise InsideTransaction(
                f"cannot wait for job {self.id} inside transaction.atomic() on {alias!r}: "
                "pumps see it only after the commit; wait after the block"
            )

    def read_as(self, record: JobRecord) -> Self:
        """Keep what was read of the job, and return this handle."""
        self._record, self._state = record, record.state
        return self

    def answered_with(self, answer: Enqueued) -> Self:
        """Keep the store's answer to an enqueue, and return this handle."""
        self.id, self.created, self._state, self._created_at = answer
        return self
