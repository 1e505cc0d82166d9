"""The reference model: a program runs once, from top to bottom, in a process that stays alive.

Nothing is saved or replayed. Time is virtual, and a paused queue acts like a suspended process.
"""

import asyncio
from contextlib import nullcontext
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from math import inf

import backwave_django as backwave
from tests.release.durable_functions.namespace import load_program, rows_at

START_TIME = datetime(2030, 1, 1, tzinfo=UTC)


class AmbiguousOrder(Exception):
    """Two things happen at the same moment, so either order would be right."""


@dataclass
class Part:
    ends_at: float
    fails: bool
    state: str = ""
    output: object = None


@dataclass
class ReferenceResult:
    effects: list
    seen: list
    #: What each ``send`` has answered, in order of time.
    answers: list
    ended_at: float
    #: The names of the gathers that had returned when parts were deleted.
    deletable: set
    #: The rows that atomic steps have committed.
    rows: list


def run_reference(program, *, is_timeless=False):
    """Return the result of a program. Raises ``AmbiguousOrder``."""
    return asyncio.run(ReferenceContext(program, is_timeless=is_timeless).run())


class ReferenceContext:
    """The job context that the program gets, and the virtual time around it."""

    def __init__(self, program, *, is_timeless):
        self.program, self.is_timeless = program, is_timeless
        self.now = 0
        self.effects, self.answers, self.parts = [], [], []
        self.events, self.timeouts, self.waiting = {}, {}, {}
        self.rows = []
        self.gathered, self.deletable = set(), set()
        self.script = sorted(
            [(at, "send", name, value) for at, name, value in program.events]
            + [(at, "requeue") for at in [program.requeue_at] if at]
            + [(at, "delete") for at in [program.delete_at] if at]
        )

    async def run(self):
        async def in_thread(call, *args):
            return call(*args)

        function = load_program(
            self.program.source(is_async=True),
            record=lambda effect: self.effects.append((self.now, effect)),
            store=self.rows.append,
            began=START_TIME,
            now=lambda: START_TIME + timedelta(seconds=self.now),
            calls=lambda parts: parts,
            in_thread=in_thread,
            rows=lambda: rows_at(0 if self.is_timeless else self.now),
        )
        task = asyncio.create_task(function(self))
        while True:
            for _ in range(200):
                await asyncio.sleep(0)
            if task.done():
                return ReferenceResult(
                    self.effects, task.result(), self.answers, self.now, self.deletable, self.rows
                )
            self.advance()

    def advance(self):
        """End the wait that was over first, or let the next thing happen."""
        ends = sorted(
            (end(), position, future) for position, (future, end) in enumerate(self.waiting.items())
        )
        begins, resumes = self.program.pause or (inf, inf)
        at = max(ends[0][0], self.now)
        at = resumes if begins <= at < resumes else at
        next_action_at = self.script[0][0] if self.script else inf
        is_tied = len(ends) > 1 and ends[0][0] == ends[1][0]
        if not self.is_timeless and (at in {next_action_at, begins} or is_tied):
            raise AmbiguousOrder
        self.now = min(at, next_action_at)
        if next_action_at < at:
            self.perform_action(*self.script.pop(0)[1:])
        else:
            del self.waiting[ends[0][2]]
            ends[0][2].set_result(None)

    def perform_action(self, kind, name=None, value=None):
        if kind == "send":
            is_open = name not in self.events and self.now < self.timeouts.get(name, inf)
            self.answers.append("done" if is_open else "conflict")
            if is_open:
                self.events[name] = self.now, value
        elif kind == "delete":
            self.deletable = set(self.gathered)
        for part in self.parts if kind == "requeue" else ():
            if part.ends_at == self.now:
                raise AmbiguousOrder
            if part.fails and part.ends_at < self.now:
                part.ends_at, part.fails = self.now, False

    async def wait_until(self, end):
        future = asyncio.get_running_loop().create_future()
        self.waiting[future] = end
        try:
            await future
        finally:
            self.waiting.pop(future, None)

    async def aremember(self, _name, call, *args):
        return await call(*args)

    async def aremember_atomic(self, name, call, *args):
        await asyncio.sleep(0)
        try:
            return call(*args)
        except Exception:
            self.rows.remove(name)
            raise

    async def asnooze(self, _name, length):
        seconds = length.total_seconds() if isinstance(length, timedelta) else length
        end = self.now + max(seconds, 0)
        await self.wait_until(lambda: end)

    async def await_for(self, name, *, timeout):
        end = self.timeouts[name] = self.now + timeout
        await self.wait_until(lambda: self.events.get(name, [end])[0])
        if name not in self.events:
            raise backwave.WaitTimeout
        return self.events[name][1]

    async def agather(self, name, calls):
        parts = [Part(self.now + seconds, fails) for seconds, fails in calls]
        self.parts += parts
        await self.wait_until(lambda: max(part.ends_at for part in parts))
        self.gathered.add(name)
        ends = {True: ("dead_lettered", None), False: ("succeeded", "made")}
        return [Part(0, part.fails, *ends[part.fails]) for part in parts]

    def chunks(self, rows, size, name):  # noqa: ARG002
        return [nullcontext(rows[at : at + size]) for at in range(0, len(rows), size)]
