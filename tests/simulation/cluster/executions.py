"""Simulated job functions: what a planned job does in each run, and how that run ends."""

from copy import replace
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from functools import partial
from typing import TYPE_CHECKING

from backwave_django.core.driver import events as e
from backwave_django.core.driver.commands import CancelReason
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.lifecycle.outcomes import Failure, UnroutableReason
from backwave_django.core.limits.holds import HoldRequest
from backwave_django.core.limits.keys import job_limit_keys
from tests.simulation.cluster.item_reports import Item, build_call_report
from tests.simulation.plans import Behaviour, JobPlan

if TYPE_CHECKING:
    from tests.simulation.cluster.transactions import Transaction

SAMPLE_FAILURE = Failure("ValueError", "oops")
#: The prefix of an output that a job function reports before it raises.
FAILURE_OUTPUT_PREFIX = "reported by"
DEFAULT_BEHAVIOUR: Behaviour = ("return", 0.05, True)
#: The kinds of behaviour in which the job function never starts.
KINDS_THAT_NEVER_START = {"arguments", "undecodable", "unknown", "no transaction", "no slot"}


def behaviour_for_run(
    job: JobPlan, run: int, *, known_wire_names: list[str], extra_seconds: float
) -> Behaviour:
    """Return the behaviour of a run on a node that knows these job names."""
    kind, seconds, honors_stop = (
        job.bodies[run - 1] if run <= len(job.bodies) else DEFAULT_BEHAVIOUR
    )
    if job.wire_name not in known_wire_names:
        return ("unknown", 0.001, True)
    if kind in KINDS_THAT_NEVER_START:
        return (kind, 0.001, True)
    return (kind, seconds + extra_seconds, honors_stop)


@dataclass
class Execution:
    """One execution of a job function on a node.

    ``ends_at`` is in virtual time. ``remaining_seconds`` is set while the node is frozen.
    """

    job: LeasedJob
    kind: str
    honors_stop: bool
    started_at: datetime
    ends_at: float
    remaining_seconds: float = 0.0
    cancel_reason: CancelReason | None = None
    stopping: bool = False
    discarded: bool = False
    replaced: bool = False
    #: Incremented when the end is rescheduled, so that the old timer is ignored.
    end_version: int = 0
    #: Set only for an atomic job.
    transaction: Transaction | None = None
    #: Whether it runs in a process of its own.
    has_own_process: bool = False
    #: The virtual time at which it starts, if it is held back.
    held_until: float | None = None
    #: In a call: the job whose behaviour it has, and the items that it gets.
    culprit: LeasedJob | None = None
    items: list[Item] = field(default_factory=list)

    @property
    def is_finalizing(self) -> bool:
        """Whether the function has returned or raised, and only its transaction is left."""
        return self.transaction is not None and self.transaction.is_finalizing

    @property
    def is_in_callbacks(self) -> bool:
        """Whether an atomic job has committed, and only its callbacks are left."""
        return self.transaction is not None and self.transaction.has_committed

    @property
    def has_started(self) -> bool:
        return self.kind not in KINDS_THAT_NEVER_START

    @property
    def ends_on_request(self) -> bool:
        """Whether the function ends because it was asked to stop."""
        return self.honors_stop and (self.cancel_reason is not None or self.stopping)

    def build_end_event(self, *, now: datetime) -> e.ReportableAttemptEnd:
        """Return the event that the worker puts into the inbox when the function ends."""
        event = self._build_end_of_call(now=now)
        if not (self.items and self.has_started and isinstance(event, e.EVENTS_WITH_ITEMS)):
            return event
        build_error = partial(self._build_other_end_event, now=now)
        report = build_call_report(self.job, self.items, build_error=build_error, now=now)
        return replace(event, items=report)

    def _build_end_of_call(self, *, now: datetime) -> e.ReportableAttemptEnd:
        lease_id = self.job.lease_id
        kind = "cancel" if self.has_started and self.ends_on_request else self.kind
        if kind == "return":
            return e.AttemptSucceeded(lease_id, self.started_at, now, f'"{self.job.run}"', "{}")
        if self.job.followers and not self.has_started:
            ends = (self._end_alone(self.culprit, kind, now=now),)
            return e.AttemptReleased(lease_id=lease_id, started_at=self.started_at, own_ends=ends)
        if kind == "kill":
            return e.AttemptCrashed(
                lease_id=lease_id, started_at=self.started_at, failure=SAMPLE_FAILURE
            )
        if kind in {"release", "no slot"}:
            ran = kind == "release"
            return e.AttemptReleased(lease_id=lease_id, started_at=self.started_at, ran=ran)
        if kind in {"no transaction", "cut off"}:
            return e.AttemptReleased(
                lease_id=lease_id,
                started_at=self.started_at,
                ran=kind == "cut off",
                failure=SAMPLE_FAILURE,
            )
        return self._build_other_end_event(kind, now=now)

    def _end_alone(self, job: LeasedJob, kind: str, *, now: datetime) -> e.ReportableAttemptEnd:
        return replace(self, job=job)._build_other_end_event(kind, now=now)

    def _build_other_end_event(self, kind: str, *, now: datetime) -> e.ReportableAttemptEnd:
        lease_id, started_at = self.job.lease_id, self.started_at
        match kind:
            case "unknown" | "arguments":
                reasons = {
                    "unknown": UnroutableReason.UNKNOWN_TYPE,
                    "arguments": UnroutableReason.ARGUMENTS,
                }
                return e.AttemptUnroutable(
                    lease_id=lease_id,
                    started_at=started_at,
                    reason=reasons[kind],
                    failure=SAMPLE_FAILURE,
                )
            case "undecodable":
                return e.AttemptUndecodable(
                    lease_id=lease_id, started_at=started_at, failure=SAMPLE_FAILURE
                )
            case "snooze":
                return e.AttemptSnoozed(
                    lease_id=lease_id,
                    started_at=started_at,
                    finished_at=now,
                    delay=timedelta(seconds=2),
                )
            case "cancel":
                return e.AttemptCancelled(lease_id=lease_id, started_at=started_at, finished_at=now)
            case "refuse":
                return e.AttemptOutputRefused(
                    lease_id=lease_id,
                    started_at=started_at,
                    finished_at=now,
                    failure=SAMPLE_FAILURE,
                )
            case _:
                # An at-most-once job is retried only if its function asks for that.
                gave_up = kind == "give up" or (self.job.at_most_once and kind != "retry after")
                return e.AttemptFailed(
                    lease_id=lease_id,
                    started_at=started_at,
                    finished_at=now,
                    failure=SAMPLE_FAILURE,
                    output=f'"{FAILURE_OUTPUT_PREFIX} {self.job.run}"',
                    retry_after=timedelta(seconds=1) if kind == "retry after" else None,
                    gave_up=gave_up,
                    is_retry_request=kind == "retry after",
                    holds=tuple(
                        HoldRequest(key, timedelta(seconds=1))
                        for key in job_limit_keys(self.job.limit_key)[-1:]
                        if kind == "retry after"
                    ),
                )
