"""Faults of the processes and the database, drawn from the seed."""

import signal
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path

import psutil  # type: ignore[import-untyped]  # it ships no types
from django.db import connections
from django.db.models import QuerySet

from backwave_django.models import Job
from tests.release.processes.faults.networks import RemoteHost
from tests.release.processes.job_processes import kill_job_process
from tests.release.torture.actors.children import ForkedProcess
from tests.release.torture.actors.loops import (
    Random,
    call_unless_outage,
    choose_weighted,
    random_stream,
)
from tests.release.torture.actors.supervisor import Member, Supervisor
from tests.release.torture.databases import Database
from tests.release.torture.jobs import doomed
from tests.release.torture.journal import Journal

LEASE_SECONDS = 2.0
_RESUME_LOCK_HOLDER_RATE = 0.8


def _doomed_jobs() -> QuerySet[Job]:
    return Job.objects.filter(wire_name=doomed.wire_name)


def delete_doomed() -> bool:
    """Delete the jobs that exist to be deleted, through the ORM as a user would."""
    _doomed_jobs().delete()
    return True


def _delete_rows_alone() -> bool:
    """Delete those jobs as plain SQL does, which leaves their related rows behind."""
    _doomed_jobs()._raw_delete("default")
    return True


class FaultInjector:
    """Injects random faults, one at a time."""

    def __init__(
        self,
        supervisor: Supervisor,
        database: Database,
        rng: Random,
        *,
        directory: Path,
    ) -> None:
        self._supervisor = supervisor
        self._database = database
        self._rng = rng
        self._directory = directory
        self._journal = Journal.current()
        self._helper_processes: list[ForkedProcess] = []
        self.counts: dict[str, int] = {}
        self._faults: dict[str, tuple[float, Callable[[float], str | None]]] = {
            "kill a pump": (8, self._kill_pump),
            "stop a pump": (8, self._suspend_pump),
            "drain a process": (3, self._drain_process),
            "kill during a shutdown": (4, self._kill_during_shutdown),
            "signal all processes": (3, self._signal_all),
            "delete jobs": (4, self._delete_jobs),
            "kill a client": (3, self._kill_client),
            **{
                name.replace("_", " "): (weight, partial(self._inject_database_fault, name))
                for name, weight in (
                    *(("hold_locks", 4), ("cut_some", 3), ("cut_all", 2)),
                    *(("restart", 1), ("crash", 1), ("alter_table", 3)),
                    *(("forge_notifications", 3), ("restart_pooler", 1)),
                )
                if name in database.faults()
            },
        }
        self._network_cutter: ForkedProcess | None = None
        if database.host is not None:
            self._faults["cut the network"] = 3, partial(self._cut_network, database.host)

    def inject_random_fault(self, *, at: float) -> None:
        """Inject one fault. ``at`` is the time on the run's clock."""
        kind = choose_weighted(
            self._rng, {name: weight for name, (weight, _) in self._faults.items()}
        )
        self.inject_fault(kind, at=at)

    def inject_fault(self, kind: str, *, at: float) -> None:
        """Inject a fault of one kind."""
        target = self._faults[kind][1](at)
        if target is not None:
            self.counts[kind] = self.counts.get(kind, 0) + 1
            self._journal.write("fault", kind=kind, whom=target)

    def kill_job_process(self) -> None:
        """Kill one job process, busy or idle, of the first pump in a random order that has any."""
        # Its own stream, because the number of processes must not change the faults that follow.
        rng = random_stream(self._rng.getrandbits(32), "kill")
        pumps = self._running_pumps()
        rng.shuffle(pumps)
        for member in pumps:
            if member.child and (pid := kill_job_process(member.child.pid, choose=rng.choice)):
                self._journal.write("process.killed", pid=pid)
                return

    def wait_for_faults_to_end(self) -> None:
        """Wait for the helper processes that hold locks or cut the network."""
        for helper in self._helper_processes:
            helper.wait()

    def _pick_running(self, members: list[Member]) -> Member | None:
        living = self._supervisor.filter_running(members)
        return self._rng.choice(living) if living else None

    def _kill_pump(self, at: float) -> str | None:
        return self._kill(self._supervisor.pumps(), at)

    def _kill_client(self, at: float) -> str | None:
        return self._kill(self._supervisor.clients(), at)

    def _delete_jobs(self, _at: float) -> str | None:
        """Delete jobs directly while they run or wait under a limit."""
        if self._database.is_write_locked():
            return None  # A stopped pump may hold the only lock until this process resumes it.
        delete = delete_doomed if self._rng.random() < 0.5 else _delete_rows_alone
        seconds = self._rng.uniform(0, 0.8)
        enqueued = call_unless_outage(
            lambda: doomed.options(priority=50).enqueue_many([(1.0,)] * 4)
        )
        threading.Event().wait(seconds)
        deleted = call_unless_outage(delete)
        connections.close_all()  # children may not inherit one
        return delete.__name__.strip("_") if enqueued and deleted else None

    def _kill(self, members: list[Member], at: float) -> str | None:
        member = self._pick_running(members)
        if member is None:
            return None
        self._supervisor.kill(member)
        member.due_at = at + self._rng.uniform(0, 1.5)
        return member.name

    def _suspend_pump(self, at: float) -> str | None:
        member = self._pick_running(self._supervisor.pumps())
        if member is None or member.child is None or len(self._running_pumps()) < 2:
            return None
        member.child.signal(signal.SIGSTOP)
        if self._database.is_write_locked() and self._rng.random() < _RESUME_LOCK_HOLDER_RATE:
            # It held SQLite's only write lock. That stops everyone, and tests no fencing.
            member.child.signal(signal.SIGCONT)
            return None
        member.due_at = at + LEASE_SECONDS * self._rng.uniform(0.3, 2.5)
        return member.name

    def _running_pumps(self) -> list[Member]:
        return self._supervisor.filter_running(self._supervisor.pumps())

    def _drain_process(self, _at: float) -> str | None:
        member = self._pick_running(self._supervisor.pumps())
        if member is None or member.child is None:
            return None
        member.child.signal(signal.SIGTERM)
        return member.name

    def _kill_during_shutdown(self, at: float) -> str | None:
        member = self._pick_running(self._supervisor.pumps())
        if member is None or member.child is None:
            return None
        member.child.signal(signal.SIGTERM)
        threading.Event().wait(self._rng.uniform(0, 0.3))
        return self._kill([member], at)

    def _signal_all(self, _at: float) -> str | None:
        """Signal a process of pumps and all that it has started, as systemd does."""
        member = self._pick_running(self._supervisor.pumps())
        if member is None or member.child is None or member.child.poll() is not None:
            return None
        root = psutil.Process(member.child.pid)
        for process in (root, *root.children(recursive=True)):
            with suppress(psutil.NoSuchProcess):
                process.terminate()
        return member.name

    def _cut_network(self, host: RemoteHost, _at: float) -> str | None:
        seconds = LEASE_SECONDS * self._rng.uniform(0.2, 3.0)
        if self._network_cutter is not None and self._network_cutter.poll() is None:
            return None

        def cut() -> None:
            with host.cut_off():
                threading.Event().wait(seconds)

        self._network_cutter = ForkedProcess(cut, log=self._directory / "holder.log")
        self._helper_processes.append(self._network_cutter)
        return f"{seconds:.1f} s"

    def _inject_database_fault(self, name: str, _at: float) -> str:
        inject = getattr(self._database, name)
        if name == "hold_locks":
            # A separate process holds the lock, so that this one does not wait.
            log = self._directory / "holder.log"
            self._helper_processes.append(ForkedProcess(partial(inject, self._rng), log=log))
            self._rng.random()
        else:
            inject(self._rng)
        return name
