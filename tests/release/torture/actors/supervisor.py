"""Starts the processes of a run, and replaces those that die."""

import signal
import threading
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from backwave_django.pumps.clock import SystemClock
from backwave_django.pumps.node.shutdown import EXIT_CHILDREN_KEEP_DYING
from tests.release.torture.actors.children import DUMP_STACKS_SIGNAL, ForkedProcess, runpumps
from tests.release.torture.actors.enqueuers import Enqueuer
from tests.release.torture.actors.loops import Random, StopCondition, random_stream
from tests.release.torture.actors.operators import Operator
from tests.release.torture.audits.lease_watcher import LeaseWatcher
from tests.release.torture.journal import Journal

GROUPS = ("strict", "weighted", "twin")
#: Pumps may drain, drain with job functions still running, find no database at their start, or be
#: killed by the run.
EXPECTED_EXIT_CODES = {0, 1, 4, 128 + signal.SIGKILL, 128 + signal.SIGTERM}
#: Far longer than a drain may take. A process that is still running then is hung.
STOP_TIMEOUT_SECONDS = 40.0


@dataclass(slots=True)
class Member:
    """One role in a run: the function that it runs, and its current process."""

    name: str
    run: Callable[[int], int | None]
    is_pump: bool = False
    is_parent: bool = False
    child: ForkedProcess | None = None
    start_count: int = 0
    #: When a suspended process is resumed, or a dead one is restarted, on the run's clock.
    due_at: float | None = None
    exit_codes: list[int] = field(default_factory=list)


class Supervisor:
    """Starts all members, and restarts dead ones until they are retired."""

    def __init__(
        self, *, seed: int, directory: Path, backlog: int, with_fatal_jobs: bool = False
    ) -> None:
        self._seed = seed
        self._directory = directory
        self._backlog = backlog
        self._with_fatal_jobs = with_fatal_jobs
        self._journal = Journal.current()
        self.members: list[Member] = []
        self._retired: list[Member] = []
        self._clock = SystemClock()
        self._pause = threading.Event()

    def _rng(self, name: str, generation: int) -> Random:
        """Return a random stream for one start, so that an early death changes no other stream."""
        return random_stream(self._seed, f"{name}/{generation}")

    def add_pumps(self, count: int, run: Callable[[str], int] = runpumps) -> None:
        """Add processes that run pumps. ``run`` takes the name of their worker group."""
        for number in range(len(self.pumps()), len(self.pumps()) + count):
            group = GROUPS[number % len(GROUPS)]
            target = partial(_run_pumps, run, group)
            self.members.append(Member(f"pump-{number}-{group}", target, is_pump=True))

    def add_parents(self, count: int) -> None:
        """Add processes that supervise two processes each."""
        for _ in range(count):
            self.add_pumps(1, lambda group: runpumps(group, "--processes", "2"))
            self.members[-1].is_parent = True

    def add_clients(self, *, enqueuers: int, operators: int) -> None:
        """Add the enqueuers, the operators and the lease watcher."""
        for number in range(enqueuers):
            name = f"enqueuer-{number}"
            self.members.append(Member(name, partial(self._run_enqueuer, name)))
        for number in range(operators):
            name = f"operator-{number}"
            self.members.append(Member(name, partial(self._run_operator, name)))
        self.members.append(Member("watcher", self._run_watcher))

    def _run_enqueuer(self, name: str, generation: int) -> None:
        rng = self._rng(name, generation)
        client_name = f"{name}.{generation}"
        Enqueuer(
            client_name, rng, backlog=self._backlog, with_fatal_jobs=self._with_fatal_jobs
        ).run(StopCondition())

    def _run_operator(self, name: str, generation: int) -> None:
        rng = self._rng(name, generation)
        Operator(f"{name}.{generation}", rng, backlog=self._backlog).run(StopCondition())

    def _run_watcher(self, generation: int) -> None:
        LeaseWatcher(self._rng("watcher", generation)).run(StopCondition())

    def pumps(self) -> list[Member]:
        return [member for member in self.members if member.is_pump]

    def clients(self) -> list[Member]:
        """Return all members except the pumps and the watcher."""
        return [
            member for member in self.members if not member.is_pump and member.name != "watcher"
        ]

    def filter_running(self, members: list[Member]) -> list[Member]:
        """Return the members whose process is running and not suspended."""
        return [member for member in members if member.child and not member.child.stopped]

    def restart_and_resume(self, *, at: float) -> None:
        """Restart dead processes and resume suspended ones, if their time has come."""
        for member in self.members:
            if member.child is not None and member.child.poll() is not None:
                self._reap(member)
                member.due_at = at + 0.2
            if member.due_at is None or member.due_at <= at:
                member.due_at = None
                self._start_or_resume(member)

    def _start_or_resume(self, member: Member) -> None:
        if member.child is not None:
            if member.child.stopped:
                member.child.signal(signal.SIGCONT)
            return
        generation, member.start_count = member.start_count, member.start_count + 1
        target = partial(member.run, generation)
        member.child = ForkedProcess(target, log=self._directory / f"{member.name}.log")

    def _reap(self, member: Member) -> None:
        assert member.child is not None
        code = member.child.wait()
        member.exit_codes.append(code)
        member.child = None
        # A child of --processes may find no database at its start, while its parent shuts down.
        if code not in EXPECTED_EXIT_CODES and not (
            member.is_parent and code == EXIT_CHILDREN_KEEP_DYING
        ):
            self._record_failure(member, f"it ended with {code}")

    def _record_failure(self, member: Member, reason: str) -> None:
        kind = "pump" if member.is_pump else "client"
        self._journal.write(f"{kind}.broke", name=member.name, how=reason)

    def kill(self, member: Member) -> None:
        """Kill a member's process with SIGKILL."""
        if member.child is not None:
            member.child.kill()
            self._reap(member)

    def stop(self, members: list[Member]) -> None:
        """Send SIGTERM to the processes, and wait until they have ended."""
        for member in members:
            if member.child is not None:
                member.child.signal(signal.SIGCONT)
                member.child.signal(signal.SIGTERM)
        ends_at = self._clock.monotonic() + STOP_TIMEOUT_SECONDS
        for member in members:
            while member.child is not None and member.child.poll() is None:
                if self._clock.monotonic() > ends_at:
                    self._record_failure(member, "it does not end")
                    member.child.kill()
                self._pause.wait(0.02)
            if member.child is not None:
                self._reap(member)

    def retire(self, members: list[Member]) -> None:
        """Stop the processes, and never restart them."""
        self.stop(members)
        self._retired += members
        self.members = [member for member in self.members if member not in members]

    def dump_stacks(self) -> None:
        """Make each process write the stacks of its threads to its log."""
        for member in self.members:
            if member.child is not None:
                member.child.signal(DUMP_STACKS_SIGNAL)

    @property
    def all_members(self) -> list[Member]:
        """All members, including retired ones."""
        return [*self.members, *self._retired]

    def close(self) -> None:
        """Kill all remaining processes."""
        for member in self.members:
            self.kill(member)


def _run_pumps(run: Callable[[str], int], group: str, _generation: int) -> int:
    return run(group)
