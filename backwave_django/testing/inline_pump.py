"""A pump without threads, which runs everything that is due at one virtual time.

It uses the real ``Driver``, which takes events (``e``) and returns commands (``c``). Both go
through one queue. A command runs at once, and its result goes back to the driver as an event.
"""

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import replace
from datetime import timedelta
from uuid import UUID

from msgspec import structs

from backwave_django.conf import GroupSettings, get_config
from backwave_django.core.bounds import SWEEP_BATCH
from backwave_django.core.driver import commands as c
from backwave_django.core.driver import events as e
from backwave_django.core.driver.driver import Driver
from backwave_django.core.groups import PumpStopConditions
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.lifecycle.leases import PumpStatus
from backwave_django.core.lifecycle.retries import Retry
from backwave_django.pumps.identity import get_process_identity
from backwave_django.pumps.plans import build_driver_config, pump_info
from backwave_django.pumps.pump.health import HealthTracker
from backwave_django.pumps.pump.store_client import (
    ReportAndClaim,
    StoreClient,
    merge_reports_with_claims,
)
from backwave_django.pumps.reporting.counts import AttemptCounter
from backwave_django.pumps.reporting.progress import ProgressBuffer
lazy from backwave_django.store.store import DatabaseStore
lazy from backwave_django.testing.clock import VirtualClock

type AttemptFunction = Callable[[LeasedJob, UUID], tuple[e.Event, ...] | None]
type _PendingItem = c.Command | ReportAndClaim | e.Event

#: More attempts than this without virtual time moving mean that a job enqueues itself forever.
MAX_ATTEMPTS_PER_INSTANT = 10_000


def get_harness_worker_group() -> GroupSettings:
    """Return the worker group whose settings a ``Harness`` uses: "default", or else the first."""
    groups = get_config().groups
    return groups.get("default") or next(iter(groups.values()))


def find_worker_group(queue: str) -> GroupSettings:
    """Return a worker group that serves a queue, or else that of the ``Harness``."""
    groups = (get_harness_worker_group(), *get_config().groups.values())
    return next((group for group in groups if queue in group.queues), groups[0])


def groups_by_retry_policy(queues: tuple[str, ...]) -> list[GroupSettings]:
    """Return one worker group for each different ``RETRY`` that these queues have.

    A pump has only one default retry policy, so the harness runs a pump for each of these groups.
    """
    default_group = get_harness_worker_group()
    by_retry: dict[Retry, list[str]] = {}
    for queue in queues:
        by_retry.setdefault(find_worker_group(queue).retry, []).append(queue)
    return [
        replace(default_group, retry=retry, queues=tuple(queue_names))
        for retry, queue_names in by_retry.items()
    ]


def find_worker_timeout(job: LeasedJob) -> timedelta | None:
    """Return the timeout that a real worker would give an attempt of ``job``."""
    group = find_worker_group(job.queue)
    config = build_driver_config(group, pump_id=UUID(int=0), stop=PumpStopConditions())
    return config.resolve_timeout(job)


class InlinePump:
    """A pump that starts, runs jobs until none is due at this virtual time, and stops.

    ``run`` runs one attempt for the pump with the given ID, and returns the events for that pump.
    If ``run`` returns ``None``, the pump dies immediately with all jobs that it has claimed.

    ``attempts`` is how many attempts earlier pumps have run at this time, which count towards
    ``MAX_ATTEMPTS_PER_INSTANT``. With ``ends_batch_waits``, jobs that only wait for their batches
    run too.
    """

    def __init__(
        self,
        *,
        store: DatabaseStore,
        clock: VirtualClock,
        group: GroupSettings,
        attempts: int,
        run: AttemptFunction,
        progress: ProgressBuffer,
        ends_batch_waits: bool,
    ) -> None:
        info = pump_info(group, get_process_identity(), now=clock.now())
        info = structs.replace(info, node="harness", boot_id="", pid_namespace="", settings={})
        config = build_driver_config(group, pump_id=info.id, stop=PumpStopConditions())
        # Turn timeouts off, as for a debugger, because the driver can't run while a job does.
        config = replace(config, is_debugging=True, progress_interval=None, runs_in_real_time=False)
        config = replace(config, ends_batch_waits=ends_batch_waits)
        self._driver = Driver(config, now=clock.now())
        self._client = StoreClient(
            store=store,
            clock=clock,
            info=info,
            health_tracker=HealthTracker(
                name="harness", clock=clock, heartbeat_interval=timedelta(days=1)
            ),
            status=PumpStatus,
            progress=progress,
            attempt_counter=AttemptCounter(),
        )
        self._store = store
        self._clock = clock
        self._run_attempt = run
        self._pump_id = info.id
        self._pending: deque[_PendingItem] = deque()
        self._attempt_count = attempts
        self._has_crashed = False

    def run(self) -> int:
        """Run all due jobs, and return the number of attempts, including those of earlier pumps."""
        self._store.forget_state()  # Each real pump has a connection of its own.
        self._client.register()
        # Expire the leases here. The driver would first give other pumps the time to renew theirs,
        # but a harness has no other pumps.
        while self._store.expire_leases(limit=SWEEP_BATCH, now=self._clock.now()).full:
            continue
        # ``InboxEmpty`` only prompts the driver to do whatever is due, such as a claim.
        self._handle_event(e.InboxEmpty())
        while self._has_work():
            self._handle_event(e.InboxEmpty())
        if not self._has_crashed:
            self._client.retire(problem="")
        return self._attempt_count

    def _has_work(self) -> bool:
        wake_at = self._driver.wake_at
        return not self._has_crashed and wake_at is not None and wake_at <= self._clock.now()

    def _handle_event(self, event: e.Event) -> None:
        self._pending.append(event)
        while self._pending and not self._has_crashed:
            self._process_item(self._pending.popleft())

    def _process_item(self, item: _PendingItem) -> None:
        """Run a command, or pass an event to the driver.

        The store's answers and the driver's commands go to the front of the queue, so they are
        handled before the ends of further attempts, which go to its back.
        """
        match item:
            case ReportAndClaim():
                first, second = self._client.run_report_and_claim(item)
                if second is not None:
                    self._pending.appendleft(second)
                self._pending.appendleft(first)
            case c.Execute(jobs=jobs):
                self._execute_jobs(jobs)
            case c.Halt(reason=problem) | e.StoreFaulted(problem=problem):
                raise RuntimeError(f"the harness's pump cannot continue: {problem}")
            case (
                c.AnswerPermit()
                | c.SignalStopping()
                | c.SignalCancel()
                | c.AbandonAttempt()
                | c.ReplaceSlot()
                | c.WarnOfOverlap()
                | c.Exit()
            ):
                # These concern a running job or a pump that is stopping. Here, each job has ended
                # before the driver's next step, and nothing asks the pump to stop.
                raise AssertionError(f"{item}: no body runs while the driver is asked")
            case _:
                self._pending.extendleft(reversed(self._dispatch_to_store_or_driver(item)))

    def _dispatch_to_store_or_driver(
        self, item: c.StoreCommand | e.Event
    ) -> Sequence[_PendingItem]:
        if isinstance(item, c.StoreCommand):
            return (self._client.run_command(item),)
        return merge_reports_with_claims(self._driver.step(item, now=self._clock.now()))

    def _execute_jobs(self, jobs: tuple[LeasedJob, ...]) -> None:
        ended: list[_PendingItem] = []
        for job in jobs:
            self._attempt_count += 1
            if self._attempt_count > MAX_ATTEMPTS_PER_INSTANT:
                raise RuntimeError(
                    f"over {MAX_ATTEMPTS_PER_INSTANT:,} attempts without becoming idle: a job "
                    "enqueues itself, or a job of a schedule waits until its next run"
                )
            events = self._run_attempt(job, self._pump_id)
            if events is None:
                self._has_crashed = True
            else:
                ended += events
        self._pending.extend(ended)
