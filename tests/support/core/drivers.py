"""Builders for driver tests: drivers in a known state, commands, outcomes and events."""

from collections.abc import Iterable
from datetime import UTC, datetime, timedelta
from typing import Any
from uuid import UUID

from backwave_django.core.bounds import SWEEP_BATCH
from backwave_django.core.contract import ClaimRequest, ClaimResult, ReportResult, SweepResult
from backwave_django.core.driver import commands as c
from backwave_django.core.driver import events as e
from backwave_django.core.driver.config import DriverConfig
from backwave_django.core.driver.driver import Driver
from backwave_django.core.housekeeping import Housekeeping
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.lifecycle.leases import HeartbeatResult, LeaseRenewal, RenewalStatus
from backwave_django.core.lifecycle.outcomes import (
    Failure,
    Outcome,
    OutcomeKind,
    ReportedOutcome,
    ReportStatus,
)
from backwave_django.core.lifecycle.retries import Retry
from backwave_django.core.lifecycle.states import Cause, JobState
from backwave_django.core.lifecycle.trials import TrialResult

T0 = datetime(2030, 1, 1, 12, tzinfo=UTC)
SECOND = timedelta(seconds=1)
PUMP = UUID(int=7)
#: No jitter, so that tests can name the instants.
RETRY_WITHOUT_JITTER = Retry(max_attempts=3, initial=10 * SECOND, multiplier=2.0, jitter=0.0)
FAILURE = Failure("ValueError", "oops")


def at(seconds: float) -> datetime:
    return T0 + timedelta(seconds=seconds)


def config(**settings: Any) -> DriverConfig:
    """Return a driver config whose outcome batch is too large to fill up in a test."""
    return DriverConfig(**{"pump_id": PUMP, "max_outcome_batch": 32, **settings})


def new_driver(**settings: Any) -> Driver:
    """Return a driver that has issued no command yet."""
    return Driver(config(**settings), now=T0)


def started_driver(
    *jobs: LeasedJob, sweeps_with_heartbeat: bool = False, **settings: Any
) -> Driver:
    """Return a driver whose first claim, at T0, returned ``jobs``. No command is in flight.

    The next poll is due at 1 s, maintenance at 5 s, the heartbeat at 20 s. Expired leases are swept
    from 30 s on, or with ``sweeps_with_heartbeat`` from 20 s on.
    """
    driver = new_driver(**settings)
    if sweeps_with_heartbeat:
        driver.step(e.Registered(reachable_since=at(-10), purges=False), now=T0)
    driver.step(e.Ticked(), now=T0)
    commands = driver.step(heartbeat_returned(), now=T0)
    claims = [command for command in commands if isinstance(command, c.Claim)]
    for number, _ in enumerate(claims):
        driver.step(claimed(*(() if number else jobs)), now=T0)
    for command in driver.step(jobs_settled(), now=T0):
        if isinstance(command, c.StartTrials):
            driver.step(empty_result_for(command), now=T0)
    return driver


def lease(number: int) -> UUID:
    return UUID(int=1_000 + number)


def job(number: int, **fields: Any) -> LeasedJob:
    values: dict[str, Any] = {
        "lease_id": lease(number),
        "job_id": UUID(int=number),
        "wire_name": "shop.pack",
        "queue": "default",
        "run": 1,
        "spent": 0,
        "payload": "{}",
        "payload_version": 1,
        "tags": "{}",
        "due_at": T0,
        "deadline": None,
        "limit_key": None,
        "unroutable_since": None,
        "schedule": None,
        "scheduled_for": None,
        "workflow": None,
        "trace": None,
        "retry": RETRY_WITHOUT_JITTER.encode(),
        "created_at": T0,
        "own_timeout_seconds": None,
        "priority": 0,
        "expires_at": at(60),
    }
    return LeasedJob(**{**values, **fields})


def jobs(*numbers: int, **fields: Any) -> tuple[LeasedJob, ...]:
    return tuple(job(number, **fields) for number in numbers)


# Events from job functions


def attempt_succeeded(number: int, *, now: datetime = T0) -> e.AttemptSucceeded:
    return e.AttemptSucceeded(lease(number), T0, now)


def attempt_failed(number: int, *, now: datetime = T0, **fields: Any) -> e.AttemptFailed:
    return e.AttemptFailed(
        lease_id=lease(number), started_at=T0, finished_at=now, failure=FAILURE, **fields
    )


def attempt_committed(number: int) -> e.AttemptCommitted:
    return e.AttemptCommitted(lease_id=lease(number))


def attempt_cancelled(number: int, *, now: datetime = T0) -> e.AttemptCancelled:
    return e.AttemptCancelled(lease_id=lease(number), started_at=T0, finished_at=now)


# Outcomes


def success(number: int, *, now: datetime = T0) -> Outcome:
    return Outcome(
        lease_id=lease(number),
        job_id=UUID(int=number),
        kind=OutcomeKind.SUCCEEDED,
        state=JobState.SUCCEEDED,
        started_at=T0,
        finished_at=now,
        cause=Cause.SUCCEEDED,
    )


def release(number: int, *, now: datetime, started_at: datetime = T0, ran: bool = True) -> Outcome:
    return Outcome(
        lease_id=lease(number),
        job_id=UUID(int=number),
        kind=OutcomeKind.RELEASED,
        is_interruption=ran,
        state=JobState.SCHEDULED,
        started_at=started_at,
        finished_at=now,
        due_at=job(number).due_at,
    )


def report(*numbers: int, now: datetime = T0) -> c.Report:
    return c.Report(outcomes=tuple(success(number, now=now) for number in numbers))


def reported_outcome(commands: Iterable[c.Command]) -> Outcome:
    """Return the only outcome that ``commands`` report."""
    (outcome,) = (
        reported
        for command in commands
        if isinstance(command, c.Report)
        for reported in command.outcomes
    )
    return outcome


def require_time(instant: datetime | None) -> datetime:
    assert instant is not None
    return instant


# Commands from the driver


def claim(limit: int, *queues: str, **fields: Any) -> c.Claim:
    return c.Claim(
        request=ClaimRequest(
            pump_id=PUMP,
            queues=queues or ("default",),
            limit=limit,
            lease_duration=fields.pop("lease_duration", 60 * SECOND),
            may_overlook_for=fields.pop("may_overlook_for", SECOND),
            announced=fields.pop("announced", fields.get("hinted", ())),
            **fields,
        )
    )


def busy_claim(limit: int, *queues: str, **fields: Any) -> c.Claim:
    """The claim of a pump that has just started jobs."""
    return claim(limit, *queues, housekeeping=Housekeeping.BRIEF, **fields)


def heartbeat(*numbers: int, **fields: Any) -> c.Heartbeat:
    return c.Heartbeat(leases=tuple(lease(number) for number in numbers), **fields)


def release_unknown_leases(*numbers: int) -> c.ReleaseUnknownLeases:
    return c.ReleaseUnknownLeases(held=tuple(lease(number) for number in numbers))


def execute(*numbers: int, **fields: Any) -> c.Execute:
    return c.Execute(jobs=jobs(*numbers, **fields))


def cancel(number: int, reason: c.CancelReason) -> c.SignalCancel:
    return c.SignalCancel(lease_id=lease(number), reason=reason)


EXPIRE = c.ExpireLeases(limit=SWEEP_BATCH)
SETTLE = c.SettleJobs(limit=SWEEP_BATCH)


# Results from the store


def claimed(
    *leased_jobs: LeasedJob,
    exhausted: bool = True,
    next_due: datetime | None = None,
    **cursors: str,
) -> e.Claimed:
    return e.Claimed(
        answer=ClaimResult(
            jobs=leased_jobs, exhausted=exhausted, next_due=next_due, clock=T0, **cursors
        )
    )


def report_returned(*rows: tuple[int, ReportStatus]) -> e.ReportReturned:
    reported = tuple(ReportedOutcome(lease(number), verdict) for number, verdict in rows)
    return e.ReportReturned(answer=ReportResult(rows=reported, clock=T0))


def report_applied(*numbers: int) -> e.ReportReturned:
    return report_returned(*((number, ReportStatus.APPLIED) for number in numbers))


def report_busy(*numbers: int) -> e.ReportReturned:
    return report_returned(*((number, ReportStatus.BUSY) for number in numbers))


def driver_with_locked_outcome(*jobs: LeasedJob, **settings: Any) -> Driver:
    """Return a driver that has run job 1 of ``jobs`` and reported it while its row was locked."""
    driver = started_driver(*jobs, **settings)
    driver.step(attempt_succeeded(1), now=T0)
    driver.step(IDLE, now=T0)
    driver.step(report_busy(1), now=T0)
    return driver


def heartbeat_returned(
    *,
    lost: Iterable[int] = (),
    renewed: Iterable[int] = (),
    cancelled: Iterable[int] = (),
    unlisted: Iterable[int] = (),
    drain: bool = False,
) -> e.HeartbeatReturned:
    renewals = (
        *(LeaseRenewal(lease(number), RenewalStatus.LOST) for number in lost),
        *(LeaseRenewal(lease(number), RenewalStatus.RENEWED) for number in renewed),
        *(
            LeaseRenewal(lease(number), RenewalStatus.RENEWED, cancel_requested=True)
            for number in cancelled
        ),
    )
    return e.HeartbeatReturned(
        answer=HeartbeatResult(
            renewals=renewals,
            unlisted=tuple(lease(number) for number in unlisted),
            drain_requested=drain,
            registered=True,
            clock=T0,
        )
    )


def trials_returned(**fields: Any) -> e.TrialsReturned:
    return e.TrialsReturned(answer=TrialResult(expires_at=at(60), clock=T0, **fields))


def sweep_result(count: int = 0, *, full: bool = False) -> SweepResult:
    return SweepResult(count=count, full=full, clock=T0)


def unknown_leases_released(count: int = 0) -> e.SweepReturned:
    return e.SweepReturned(answer=sweep_result(count))


def leases_expired(count: int = 0, *, full: bool = False) -> e.SweepReturned:
    return e.SweepReturned(answer=sweep_result(count, full=full))


def jobs_settled(count: int = 0, *, full: bool = False) -> e.SweepReturned:
    return e.SweepReturned(answer=sweep_result(count, full=full))


def fault(*commands: c.Command, fatal: bool = False) -> e.StoreFaulted:
    return e.StoreFaulted(commands=commands, problem="connection lost", fatal=fatal)


TICK = e.Ticked()
IDLE = e.InboxEmpty()
DRAIN = e.DrainRequested()


# A healthy store with no work


def advance_with_idle_store(driver: Driver, *seconds: float) -> None:
    """Advance the clock to each of ``seconds``, and give every store command an empty result."""
    for second in seconds:
        answer_with_empty_results(driver, driver.step(TICK, now=at(second)), now=at(second))
        answer_with_empty_results(driver, driver.step(IDLE, now=at(second)), now=at(second))


def answer_with_empty_results(
    driver: Driver, commands: Iterable[c.Command], *, now: datetime
) -> None:
    for command in commands:
        if isinstance(command, c.StoreCommand):
            answer_with_empty_results(
                driver, driver.step(empty_result_for(command), now=now), now=now
            )


_EMPTY_RESULTS: dict[type[c.StoreCommand], e.Event] = {
    c.Claim: claimed(),
    c.Heartbeat: heartbeat_returned(),
    c.ReleaseUnknownLeases: unknown_leases_released(),
    c.ExpireDeadPumpLeases: e.SweepReturned(answer=sweep_result()),
    c.ReleaseKilledPumpLeases: leases_expired(),
    c.ExpireLeases: leases_expired(),
    c.SettleJobs: jobs_settled(),
    c.Purge: e.SweepReturned(answer=sweep_result()),
}


def empty_result_for(command: c.StoreCommand) -> e.Event:
    if isinstance(command, c.Report | c.Release):
        rows = tuple(
            ReportedOutcome(outcome.lease_id, ReportStatus.APPLIED) for outcome in command.outcomes
        )
        return e.ReportReturned(answer=ReportResult(rows=rows, clock=T0))
    if isinstance(command, c.StartTrials):
        return trials_returned(started=command.request.starting)
    return _EMPTY_RESULTS[type(command)]
