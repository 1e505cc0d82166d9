"""One run: faults are injected for a while, then the pumps finish, and the result is audited."""

import os
import re
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

from django.core.management import call_command
from django.db import connection, connections

from backwave_django import operations
from backwave_django.core.actions import Actor
from backwave_django.core.lifecycle.crashes import MAX_LOSSES_WITHOUT_BACKOFF
from backwave_django.core.lifecycle.states import TERMINAL_JOB_STATES
from backwave_django.core.limits.keys import queue_key
from backwave_django.core.schedules.rules import ScheduleRule
from backwave_django.core.schedules.schedule import ScheduleSpec
from backwave_django.models import Job, Lease, Outcome, Pump, SettleQueue
from backwave_django.monitor import database_clock
from backwave_django.pumps.clock import SystemClock
from tests.release.torture import jobs, logs
from tests.release.torture.actors.children import runpumps, runpumps_on_host
from tests.release.torture.actors.faults import FaultInjector, delete_doomed
from tests.release.torture.actors.loops import StopCondition, call_unless_outage, random_stream
from tests.release.torture.actors.operators import (
    PAUSABLE_QUEUES,
    SAVED_SCHEDULE,
    TENANT_LIMIT_KEYS,
    save_schedule,
)
from tests.release.torture.actors.supervisor import Supervisor
from tests.release.torture.audits import crashes, evidence, reactions
from tests.release.torture.audits.audit import Violation, find_violations
from tests.release.torture.databases import Database
from tests.release.torture.journal import Journal

SCHEDULE = "torture-tick"
MAX_FINISH_SECONDS = 600.0
_SET_LOCK_TIMEOUT = {
    "postgresql": "SET lock_timeout = '10s'",
    "mysql": "SET innodb_lock_wait_timeout = 10",
}


@dataclass(frozen=True, kw_only=True)
class RunPlan:
    """The parameters of a run, besides what its seed decides.

    ``other_pumps`` runs the pumps of another release.
    """

    seed: int
    seconds: float
    pumps: int = 4
    #: Further processes, each of which supervises two.
    parents: int = 0
    enqueuers: int = 2
    operators: int = 1
    backlog: int = 400
    with_faults: bool = True
    #: Whether each fault comes with the kill of a job process, which may be idle.
    with_job_kills: bool = False
    #: Whether the server and its pooler restart at least once, whatever the seed.
    with_restarts: bool = False
    max_wait_seconds: float = 60.0
    other_pumps: Callable[[str], int] | None = None


@dataclass(frozen=True, kw_only=True)
class RunReport:
    """The violations and statistics of a run."""

    plan: RunPlan
    violations: list[Violation]
    faults: dict[str, int]
    states: dict[str, int] = field(default_factory=dict)
    kinds: dict[str, int] = field(default_factory=dict)
    figures: dict[str, Any] = field(default_factory=dict)


class TortureRun:
    """One run on a database of its own."""

    def __init__(self, plan: RunPlan, database: Database, *, directory: Path) -> None:
        self._plan = plan
        self._database = database
        self._directory = directory
        self._stop = StopCondition()
        self._clock = SystemClock()
        self._journal = Journal.current()
        self._supervisor = Supervisor(
            seed=plan.seed,
            directory=directory,
            backlog=plan.backlog,
            with_fatal_jobs=plan.with_faults,
        )
        rng = self._rng = random_stream(plan.seed, "torment")
        self._fault_injector = FaultInjector(self._supervisor, database, rng, directory=directory)

    def execute(self) -> RunReport:
        """Do the whole run, and return its report."""
        self._prepare()
        plan, supervisor = self._plan, self._supervisor
        others = plan.pumps // 2 if plan.other_pumps else 0
        host, remote = self._database.host, (plan.pumps - others) // 2
        supervisor.add_pumps(plan.pumps - others - remote, runpumps)
        supervisor.add_pumps(remote, runpumps if host is None else partial(runpumps_on_host, host))
        supervisor.add_pumps(others, self._run_other_release)
        supervisor.add_parents(plan.parents)
        try:
            # Another release imports Django anew. Clients would slow that down, and faults could
            # kill each of its processes before it is ready.
            if others:
                self._start_members_and_wait(self._has_other_release_registered)
            supervisor.add_clients(enqueuers=plan.enqueuers, operators=plan.operators)
            if others:
                self._start_members_and_wait(self._count_other_release_starts)
            self._run_with_faults()
            has_finished = self._heal_and_finish()
        finally:
            supervisor.close()
            self._fault_injector.wait_for_faults_to_end()
        return self._audit(has_finished=has_finished)

    def _run_other_release(self, group: str) -> int:
        assert self._plan.other_pumps is not None
        self._journal.write("release.started")
        return self._plan.other_pumps(group)

    def _start_members_and_wait(self, is_ready: Callable[[], object]) -> None:
        """Start new processes, and wait for ``is_ready``. If it times out, the audit fails."""
        ends_at = self._clock.monotonic() + self._plan.max_wait_seconds / 2
        self._supervisor.restart_and_resume(at=0)
        while not is_ready() and self._clock.monotonic() < ends_at:
            if not self._stop.pause(0.2):
                break
        connections.close_all()  # forked children must not inherit a connection

    def _other_release_pids(self) -> set[int]:
        return {entry.pid for entry in self._journal.read() if entry.kind == "release.started"}

    def _has_other_release_registered(self) -> bool:
        return Pump.objects.filter(pid__in=self._other_release_pids()).exists()

    def _count_other_release_starts(self) -> int:
        pids = self._other_release_pids()
        return sum(
            each.kind == "body.started" and each.pid in pids for each in self._journal.read()
        )

    def _prepare(self) -> None:
        """Create the tables, the fixed limits and the schedules."""
        call_command("migrate", verbosity=0)
        actor, now = _build_actor("prepare"), database_clock()
        operations.set_limit("queue:capped", number=jobs.CAPPED_LIMIT, actor=actor, now=now)
        template = jobs.tick.s().new_job()
        spec = ScheduleSpec(
            name=SCHEDULE,
            rule=ScheduleRule(every_seconds=1),
            wire_name=template.wire_name,
            queue=template.queue,
            payload=template.payload,
            no_overlap=True,
        )
        operations.save_schedule(spec, actor=actor, now=now)
        save_schedule()
        connections.close_all()  # forked children must not inherit a connection

    def _run_with_faults(self) -> None:
        began = self._clock.monotonic()
        next_at = 1.0
        restarts = [name for name in self._database.faults() if name.startswith("restart")]
        while (at := self._clock.monotonic() - began) < self._plan.seconds:
            self._supervisor.restart_and_resume(at=at)
            if self._plan.with_faults and at >= next_at:
                if self._plan.with_job_kills:
                    self._fault_injector.kill_job_process()
                if self._plan.with_restarts and at > self._plan.seconds / (len(restarts) + 1):
                    self._fault_injector.inject_fault(restarts.pop().replace("_", " "), at=at)
                else:
                    self._fault_injector.inject_random_fault(at=at)
                next_at = at + self._rng.uniform(0.1, 1.0)
            if not self._stop.pause(0.05):
                break

    def _heal_and_finish(self) -> bool:
        """End all faults and restrictions, and wait for all jobs. Return whether they ended."""
        supervisor = self._supervisor
        supervisor.retire(supervisor.clients())
        self._fault_injector.wait_for_faults_to_end()
        # On SQLite, a suspended pump may hold the only write lock, so this cannot be checked.
        if self._database.vendor != "sqlite" and not self._try_to_unblock_jobs():
            problem = "whoever resumes queues waits for a pump that is stopped"
            self._journal.write("operator.broke", error=problem)
        for member in supervisor.pumps():
            member.due_at = None
        supervisor.restart_and_resume(at=self._clock.monotonic())
        has_finished = self._try_to_unblock_jobs() and self._wait_until_all_done()
        if has_finished:
            supervisor.stop(supervisor.members)
        else:
            supervisor.dump_stacks()
            self._stop.pause(1.0)
        return has_finished

    def _try_to_unblock_jobs(self) -> bool:
        ends_at = self._clock.monotonic() + self._plan.max_wait_seconds / 3
        while call_unless_outage(self._unblock_jobs) is None:
            if self._clock.monotonic() > ends_at:
                return False
            self._stop.pause(0.2)
        return True

    def _wait_until_all_done(self) -> bool:
        """Wait for all work to end, as long as there is progress. Return whether it did."""
        began = progress_at = self._clock.monotonic()
        written = 0
        while self._clock.monotonic() - progress_at < self._plan.max_wait_seconds:
            if self._clock.monotonic() - began > MAX_FINISH_SECONDS:
                return False
            self._supervisor.restart_and_resume(at=self._clock.monotonic())
            if call_unless_outage(_is_all_work_done):
                return True
            outcome_count = call_unless_outage(Outcome.objects.count) or written
            is_backing_off = call_unless_outage(_is_any_job_backing_off)
            connections.close_all()
            if outcome_count != written or is_backing_off:
                written, progress_at = outcome_count, self._clock.monotonic()
            self._stop.pause(0.3)
        return False

    def _unblock_jobs(self) -> bool:
        """Resume queues, lift limits, pause the schedules, and delete the doomed jobs."""
        # A transaction pooler would hand this setting on to the jobs.
        is_shared = os.environ.get("TORTURE_POOLER") == "transaction"
        if not is_shared and (limit := _SET_LOCK_TIMEOUT.get(connection.vendor)):
            with connection.cursor() as cursor:
                cursor.execute(limit)
        actor, now = _build_actor("heal"), database_clock()
        for queue in PAUSABLE_QUEUES:
            self._journal.write("operator.asked", label="", action="resume", targets=[queue])
            operations.resume(queue, actor=actor, now=now)
            operations.set_limit(queue_key(queue), number=None, actor=actor, now=now)
        for key in TENANT_LIMIT_KEYS:
            operations.set_limit(key, number=None, actor=actor, now=now)
        for name in (SCHEDULE, SAVED_SCHEDULE):
            operations.pause_schedule(name, actor=actor, now=now)
        delete_doomed()
        connections.close_all()
        return True

    def _audit(self, *, has_finished: bool) -> RunReport:
        collected = evidence.collect_evidence(self._journal.read(), server_log=self._database.log())
        violations = find_violations(collected)
        connections.close_all()
        if not has_finished:
            (self._directory / "left.json").write_text(evidence.dump_unfinished_jobs(collected))
            violations.append(Violation("every-job-terminates", "it did not come to rest"))
        for log in self._directory.glob("pump-*.log"):
            # Nobody edits jobs here, so a repair would hide a bug.
            if b"was changed by hand" in log.read_bytes():
                violations.append(Violation("lease-iff-leased", f"a repair in {log.name}"))
            if re.search(rb'forkserver\.py", line \d+, in serve', log.read_bytes()):
                violations.append(Violation("pumps-go-on", f"a fork server died, see {log.name}"))
        starts = collected.entries_by_kind.get("body.started", ())
        other_release_starts = self._count_other_release_starts()
        if self._plan.other_pumps and not other_release_starts:
            violations.append(Violation("pumps-go-on", "the other release has not run any job"))
        return RunReport(
            plan=self._plan,
            violations=violations,
            faults=self._fault_injector.counts,
            states=_count_most_common(job["state"] for job in collected.jobs.values()),
            kinds=_count_most_common(
                row["kind"] for rows in collected.outcomes.values() for row in rows
            ),
            figures={
                "jobs": len(collected.jobs),
                "bodies": len(starts),
                "in the other release": other_release_starts,
                "dirtied sessions": len(collected.entries_by_kind.get("session.dirtied", ())),
                "edges": len(collected.edges),
                "operator actions": len(collected.actions),
                "reruns": len(collected.originals),
                "dropped events": len(list(collected.entries_of("approval.dropped"))),
                **reactions.count_observer_figures(collected),
                **crashes.count_kill_figures(collected),
                **logs.count_allowed_deadlocks(collected),
                "pumps": len(collected.pumps),
                "processes": sum(member.start_count for member in self._supervisor.all_members),
            },
        )


def _build_actor(reason: str) -> Actor:
    return Actor(name="torture", source="code", reason=reason)


def _is_any_job_backing_off() -> bool:
    """Tell whether a job is not due yet because it was lost many times. That can take minutes."""
    lost = Job.objects.filter(state="scheduled", lost__gt=MAX_LOSSES_WITHOUT_BACKOFF)
    return lost.filter(due_at__gt=database_clock()).exists()


def _is_all_work_done() -> bool:
    return not (
        Job.objects.exclude(state__in=TERMINAL_JOB_STATES).exists()
        or Lease.objects.exists()
        or SettleQueue.objects.exists()
    )


def _count_most_common(values: Any) -> dict[str, int]:
    counts: dict[str, int] = {}
    for value in values:
        counts[value] = counts.get(value, 0) + 1
    return dict(sorted(counts.items(), key=lambda pair: -pair[1]))
