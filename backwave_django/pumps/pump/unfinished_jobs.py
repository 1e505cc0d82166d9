"""The log lines about the jobs that a pump leaves behind when it stops."""

from datetime import datetime
from typing import Final
from uuid import UUID

from backwave_django.core.driver import commands as c
from backwave_django.core.driver.events import AttemptEnded
from backwave_django.logs import SafeLogger
from backwave_django.pumps.attempts.assignment import Assignment
from backwave_django.pumps.pump.state import PumpState

logger = SafeLogger("backwave.pump")

#: How many jobs a log line names.
_MAX_JOBS_PER_LOG_LINE: Final = 10
_WILL_BE_DEAD_LETTERED_MESSAGE: Final = "they are at_most_once and will be dead-lettered"
_MAY_RUN_AGAIN_MESSAGE: Final = "they will run again unless they are at_most_once"


def log_unfinished_jobs(pump: PumpState) -> None:
    """Log the jobs that still run at the exit, and those whose outcome was not recorded."""
    running = {
        job.job_id: assignment
        for assignment in pump.assignments.list_all()
        for job in assignment.job.jobs
    }
    jobs_by_consequence: dict[str, list[str]] = {}
    for job_id, assignment in running.items():
        name = f"{assignment.job.wire_name} {job_id}"
        if job_id in pump.dead_lettered_by_shutdown:
            fate = "they were dead-lettered"
        elif assignment.has_committed:
            fate = "they had succeeded, but their on_commit callbacks were cut off"
        else:
            fate = _describe_unfinished_job_fate(assignment, now=pump.clock.now())
        jobs_by_consequence.setdefault(fate, []).append(name)
    for job_id in _list_unrecorded_job_ids(pump):
        if job_id not in running:
            jobs_by_consequence.setdefault(_MAY_RUN_AGAIN_MESSAGE, []).append(str(job_id))
    for consequence, names in jobs_by_consequence.items():
        count = "1 job" if len(names) == 1 else f"{len(names)} jobs"
        listed = ", ".join(names[:_MAX_JOBS_PER_LOG_LINE])
        omitted = len(names) - _MAX_JOBS_PER_LOG_LINE
        more = f" and {omitted} more" if omitted > 0 else ""
        message = "%s: stopped without the results of %s; %s: %s%s"
        logger.warning(message, pump.name, count, consequence, listed, more)


def _list_unrecorded_job_ids(pump: PumpState) -> list[UUID]:
    if pump.driver is None:
        return []
    job_ids = list(pump.driver.unrecorded_job_ids)
    if job_ids or not pump.driver.has_stopped:
        # The pump is stuck in a database call, or has exited straight after one that failed. So it
        # has not heard of the jobs that ended meanwhile.
        ends = [event for event in pump.inbox.peek() if isinstance(event, AttemptEnded)]
        leaders = [pump.assignments.find_recently_ended_job(end.lease_id) for end in ends]
        job_ids += [job.job_id for leader in leaders if leader for job in leader.jobs]
    return list(dict.fromkeys(job_ids))


def _describe_unfinished_job_fate(assignment: Assignment, *, now: datetime) -> str:
    """Return the log text for what happens to a job that still runs when its pump exits."""
    job = assignment.job
    if assignment.is_withdrawn:
        return "they had not begun, and will run later"
    if assignment.signals.timed_out:
        return "they had timed out, which counts as a failed attempt"
    if assignment.has_lost_lease:
        return "they had lost their leases"
    if assignment.signals.cancel_reason is c.CancelReason.OPERATOR:
        return "they had been cancelled or superseded"
    if job.deadline is not None and job.deadline <= now:
        return "they are past their deadlines and will be dead-lettered"
    if job.at_most_once:
        return _WILL_BE_DEAD_LETTERED_MESSAGE
    if job.is_exclusive:
        return "they will run again once their leases end"
    return "they will run again"
