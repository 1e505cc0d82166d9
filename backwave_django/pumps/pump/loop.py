"""A pump's main loop, which runs the commands of its driver and decides nothing.

This thread also enforces timeouts, and a few hundred at once can delay its next heartbeat by
seconds. That matters only if a lease is as short as that.
"""

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from datetime import datetime
from typing import Final
from uuid import UUID

from msgspec.structs import replace

from backwave_django.core.contract import ReportResult
from backwave_django.core.driver import commands as c
from backwave_django.core.driver import events as e
from backwave_django.core.driver.driver import Driver
from backwave_django.core.lifecycle.interruptions import AT_MOST_ONCE_CAUTION
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.lifecycle.leases import HeartbeatResult, RenewalStatus
from backwave_django.core.lifecycle.outcomes import Outcome, ReportStatus
from backwave_django.core.lifecycle.shutdowns import SILENCE_OF_KILLED_PUMP
from backwave_django.core.lifecycle.states import JobState
from backwave_django.logs import SafeLogger
from backwave_django.pumps.pump.dispatcher import Dispatcher
from backwave_django.pumps.pump.state import PumpState
from backwave_django.pumps.pump.store_client import (
    ReportAndClaim,
    StoreClient,
    extract_lost_lease_ids,
    merge_reports_with_claims,
)
from backwave_django.pumps.reporting.attempt_log import failure_log_fields, job_log_fields
from backwave_django.pumps.retries import is_final_timeout

job_logger = SafeLogger("backwave.job")

_OVERLAP_MESSAGE: Final = (
    "job %s (%s) is still running LEASE_DURATION after its timeout, so it loses its lease, and its "
    "retry or the next job may run beside it; pass own_process=True to have it killed in time"
)
_OPEN_TRANSACTION_MESSAGE: Final = (
    "its open transaction on database %r keeps its locks until the function ends or you restart "
    "the worker"
)

#: What waits in the loop's queue: commands, and the result of a claim that was sent with a report.
#: That result waits there until the commands that follow from the report have run.
type _PendingWork = c.Command | ReportAndClaim | e.Claimed | e.StoreFaulted


class PumpLoop:
    """Feeds events to the ``Driver`` and runs the resulting commands, on the pump's thread.

    ``end`` is called with the command that stops the pump.
    """

    def __init__(
        self,
        pump: PumpState,
        *,
        client: StoreClient,
        dispatcher: Dispatcher,
        end: Callable[[c.Halt | c.Exit], object],
    ) -> None:
        self._pump = pump
        self._inbox = pump.inbox
        self._health = pump.health_tracker
        self._client = client
        self._dispatcher = dispatcher
        self._assignments = pump.assignments
        self._end = end
        self._clock = pump.clock
        self._driver = pump.driver = Driver(pump.config, now=pump.clock.now())
        self._pending: deque[_PendingWork] = deque()
        #: The leases that the last report has ended.
        self._last_reported_leases: frozenset[UUID] = frozenset()
        self._takeover_at: datetime | None = None

    def run(self, first_events: list[e.Event]) -> None:
        """Process events until the pump stops, normally or after an error.

        The driver gets all of ``first_events`` before any command runs. The commands of a single
        event can take a pump with ``--once`` or ``--drain`` all the way to its exit.
        """
        for event in first_events:
            self._step_driver(event)
        self._run_pending_commands()
        while self._is_running():
            events = e.merge_events(self._inbox.take() or self._wait_for_events())
            for event in (*self._dispatcher.collect_pending_events(), *events):
                self._process_event(event)
                if not self._is_running():
                    return

    def _wait_for_events(self) -> list[e.Event]:
        """Tell the driver that the inbox is empty, then wait for events or a deadline."""
        # While short jobs run, the driver wants to hear of several ends at once. Telling it that
        # the inbox is empty would make it report the outcomes that it has so far.
        if not self._driver.ends_before_report:
            self._process_event(e.InboxEmpty())
        if not self._is_running():
            return []
        # Held-back jobs must not starve behind a job that turns out to be slow. So while there are
        # any, the pump wakes early to check whether they have stalled.
        while True:
            until_deadline = self._seconds_until(self._driver.wake_at)
            until_stall_check = self._dispatcher.lift_limits_if_stalled()
            wanted_events = self._driver.ends_before_report or 1
            if until_stall_check is None or until_stall_check >= until_deadline:
                self._inbox.sleep(seconds=until_deadline, at_least=wanted_events)
                break
            if self._inbox.sleep(seconds=until_stall_check, at_least=wanted_events):
                break
        return self._inbox.take() or [e.Ticked()]

    def _is_running(self) -> bool:
        return not self._driver.has_stopped

    def _seconds_until(self, wake_at: datetime | None) -> float:
        assert wake_at is not None, "a driver that is not over has a deadline"
        return self._clock.seconds_until(wake_at)

    def _process_event(self, event: e.Event) -> None:
        """Pass ``event`` to the pump's ``Driver``, and run commands until none is pending."""
        self._health.count_ended_attempts(event)
        self._step_driver(event)
        self._run_pending_commands()

    def _run_pending_commands(self) -> None:
        while self._pending:
            self._execute_command(self._pending.popleft())

    def _step_driver(self, event: e.Event) -> None:
        """Pass ``event`` to the driver, and queue the commands that it returns."""
        if self._dispatcher.stopping_calls:  # Any event may make the driver give up on them.
            self._driver.record_interim_reports(self._dispatcher.collect_interim_reports())
        now = self._clock.now()
        timeout_at = self._driver.timeout_at
        # Any event makes the driver time out its overdue attempts. Some of those began late, or not
        # at all, so the driver must hear of that first.
        if timeout_at is not None and timeout_at <= now:
            overdue = self._driver.find_overdue_leases(now=now)
            if corrections := self._dispatcher.check_overdue_attempts(overdue, now=now):
                self._queue_first(self._driver.step(corrections, now=now))
                if self._driver.has_stopped:
                    return
        if commands := self._driver.step(event, now=now):
            self._queue_first(commands)

    def _queue_first(self, commands: Sequence[c.Command]) -> None:
        """Put ``commands`` at the front of the queue, in their order.

        What follows from an event thus happens before any older work. For example, jobs that were
        just claimed start before a sweep that has been waiting.
        """
        work = merge_reports_with_claims(commands)
        self._pending.extendleft(reversed(work))  # ``extendleft`` reverses the order again.

    def _execute_command(self, command: _PendingWork) -> None:
        # A run of database calls can take long, and held-back jobs must not wait for its end.
        self._dispatcher.lift_limits_if_stalled()
        # The store may wait for a lock that a hanging job holds. Only this thread can time that job
        # out, so it must not wait beyond the next timeout.
        timeout_at = self._driver.timeout_at
        seconds = None if timeout_at is None else self._seconds_until(timeout_at)
        self._client.store.limit_lock_wait(seconds)
        match command:
            case ReportAndClaim():
                report_event, claim_event = self._client.run_report_and_claim(command)
                if claim_event is not None:
                    # The claim's result comes after all that the report's result leads to.
                    self._pending.appendleft(claim_event)
                self._handle_store_result(report_event)
            case e.Claimed() | e.StoreFaulted():
                self._handle_store_result(command)
            case c.Execute():
                self._dispatcher.execute(command, config=self._driver.config)
            case c.Halt() | c.Exit():
                self._pending.clear()
                self._end(command)
            case (
                c.AnswerPermit()
                | c.SignalStopping()
                | c.SignalCancel()
                | c.AbandonAttempt()
                | c.ReplaceSlot()
                | c.WarnOfOverlap()
            ):
                self._signal_workers(command)
            case _:
                self._run_store_command(command)

    def _run_store_command(self, command: c.StoreCommand) -> None:
        sent_at = self._clock.now()
        is_stopping = isinstance(command, c.Heartbeat) and command.is_stopping
        # The heartbeat may reach the database even if its result never comes back.
        if is_stopping and self._takeover_at is None:
            self._expect_takeover(seen_at=sent_at)
        event = self._client.run_command(command)
        if isinstance(event, e.HeartbeatReturned):
            self._record_renewed_leases(event.answer, sent_at=sent_at)
            event = replace(event, may_have_committed=self._find_possible_commits(event))
            if is_stopping:
                self._expect_takeover(seen_at=sent_at)
        elif isinstance(event, e.ReportReturned) and self._driver.draining:
            assert isinstance(command, c.Report | c.Release)
            self._log_dead_letters_of_shutdown(command.outcomes, event.answer)
        self._handle_store_result(event)

    def _expect_takeover(self, *, seen_at: datetime) -> None:
        """Tell the jobs when other pumps may take them over, should this one stay silent.

        If a draining pump's shutdown lock becomes free and the pump is silent, others conclude that
        it was killed. Without such a lock, they wait for its leases to expire.
        """
        has_lock = self._client.store.may_hold_shutdown_lock()
        self._takeover_at = seen_at + SILENCE_OF_KILLED_PUMP if has_lock else None
        self._dispatcher.expect_takeover(self._takeover_at)

    def _log_dead_letters_of_shutdown(
        self, outcomes: Iterable[Outcome], result: ReportResult
    ) -> None:
        dead = {row.lease_id for row in result.rows if row.state is JobState.DEAD_LETTERED}
        for outcome in outcomes:
            if outcome.is_interruption and outcome.lease_id in dead:
                self._pump.dead_lettered_by_shutdown.add(outcome.job_id)
                job = self._assignments.get_running_job(outcome.lease_id)
                job = job or self._assignments.find_recently_ended_job(outcome.lease_id)
                must_not_restart = job and job.at_most_once and outcome.is_blamed
                job_logger.warning(
                    "job %s was dead-lettered at the shutdown, because %s",
                    outcome.job_id,
                    AT_MOST_ONCE_CAUTION if must_not_restart else "it was interrupted too often",
                )

    def _record_renewed_leases(self, result: HeartbeatResult, *, sent_at: datetime) -> None:
        renewed = [r.lease_id for r in result.renewals if r.health is RenewalStatus.RENEWED]
        until = sent_at + self._pump.info.lease_duration
        self._dispatcher.record_lease_renewals(renewed, until=until)

    def _find_possible_commits(self, event: e.HeartbeatReturned) -> tuple[UUID, ...]:
        """Return the lost leases that their own jobs may have ended, by committing."""
        return tuple(
            lease_id
            for lease_id in extract_lost_lease_ids(event)
            if (assignment := self._assignments.find(lease_id)) and assignment.may_have_committed
        )

    def _handle_store_result(self, event: e.Event) -> None:
        """Pass the result of a database call to the pump's ``Driver``."""
        if isinstance(event, e.StoreFaulted):
            event = replace(event, commands=(*event.commands, *self._drop_pending_store_calls()))
        self._warn_of_lost_leases(event)
        if self._health.has_recovered():
            # Health checks would otherwise call the pump degraded until its next heartbeat.
            self._request_heartbeat()
        self._step_driver(event)

    def _drop_pending_store_calls(self) -> list[c.StoreCommand]:
        """Drop and return the pending calls, so that after a failure the leases are renewed first.

        A pending sweep could end leases that other pumps were unable to renew during the outage. A
        pending ``ReportAndClaim`` ends no lease but this pump's own, so it stays.
        """
        dropped = [work for work in self._pending if isinstance(work, c.StoreCommand)]
        self._pending = deque(work for work in self._pending if work not in dropped)
        return dropped

    def _warn_of_lost_leases(self, event: e.Event) -> None:
        if isinstance(event, e.ReportReturned):
            rows = event.answer.rows
            self._last_reported_leases = frozenset(
                r.lease_id for r in rows if r.verdict is ReportStatus.APPLIED
            )
        for lease_id in extract_lost_lease_ids(event):
            # A heartbeat sent with a report no longer finds the leases that the report ended.
            if lease_id not in self._last_reported_leases:
                message = "lost its lease before its result was confirmed; it may run again"
                self._log_job_warning(self._assignments.find_recently_ended_job(lease_id), message)

    def _request_heartbeat(self) -> None:
        # Nothing was cancelled. This event is used because its only effect is an early heartbeat.
        self._inbox.put(e.CancelHinted())

    def _signal_workers(self, command: c.AttemptCommand) -> None:
        match command:
            case c.AnswerPermit(lease_id=lease_id, window=window):
                self._dispatcher.answer_permit(lease_id, window)
            case c.SignalStopping(max_wait=max_wait):
                self._health.draining = True
                self._dispatcher.signal_shutdown_to_all(max_wait)
            case c.SignalCancel(lease_id=lease_id, reason=reason):
                self._dispatcher.cancel(lease_id, reason)
            case c.AbandonAttempt(lease_id=lease_id):
                self._log_job_warning(
                    self._assignments.get_running_job(lease_id),
                    "lost its lease; its result will be discarded",
                )
                self._dispatcher.abandon(lease_id)
            case c.ReplaceSlot(lease_id=lease_id):
                message = "did not stop; a new worker takes its slot"
                if alias := self._pump.evidence.find_own_transaction(lease_id):
                    message += f", but {_OPEN_TRANSACTION_MESSAGE % alias}"
                self._log_job_warning(
                    self._assignments.get_running_job(lease_id), message, has_timed_out=True
                )
                self._dispatcher.replace_stuck_thread(lease_id)
            case c.WarnOfOverlap(lease_id=lease_id):
                self._warn_of_overlap(lease_id)

    def _warn_of_overlap(self, lease_id: UUID) -> None:
        if (job := self._assignments.get_running_job(lease_id)) is None:
            return
        extra = job_log_fields(job, pump=self._pump.info)
        if alias := self._pump.evidence.find_own_transaction(lease_id):
            message = (
                "job %s (%s) is still running LEASE_DURATION after its timeout, and "
                f"{_OPEN_TRANSACTION_MESSAGE}; its retry or the next job may wait for those locks, "
                "or run beside it"
            )
            job_logger.error(message, job.job_id, job.wire_name, alias, extra=extra)
        else:
            job_logger.error(_OVERLAP_MESSAGE, job.job_id, job.wire_name, extra=extra)

    def _log_job_warning(
        self, job: LeasedJob | None, message: str, *, has_timed_out: bool = False
    ) -> None:
        if job is not None:
            extra = job_log_fields(job, pump=self._pump.info)
            if has_timed_out:
                is_final = is_final_timeout(job, started_at=None, now=self._clock.now())
                extra = failure_log_fields(job, pump=self._pump.info, is_final=is_final)
            job_logger.warning("job %s (%s) %s", job.job_id, job.wire_name, message, extra=extra)
