"""Bugs made on purpose in lines and waits."""

from tests.simulation.mutations.driver import Mutation

WAITS = "jobs.runtime.durable.waits:DurableWaits."
WAITING = (
    Mutation(
        "a job does not wait its turn",
        "memory.lines:join_line",
        "if row.pending_parents",
        "if False",
    ),
    Mutation(
        "a gap in a line stays open",
        "memory.lines:close_gaps",
        "for edge in behind:",
        "for edge in ():",
    ),
    Mutation(
        "a running job takes a change", "memory.lines:_takes_arguments", " or last.run > 0", ""
    ),
    Mutation(
        "a change is dropped", "memory.lines:join_line", "replace(job, id=last.id)", "last.new"
    ),
    Mutation(
        "a change does not postpone its job", "memory.lines:join_line", "last.due_at = ", "_ = "
    ),
    Mutation(
        "a sleep ends early",
        WAITS + "_resolve_end_time",
        "as_delay(duration, option=option)",
        "duration / 2",
    ),
    Mutation(
        "an event does not wake its job",
        "memory.waits:send_event",
        "job.due_at = min(job.due_at, now)",
        "pass",
    ),
    Mutation(
        "an event during the attempt is not noticed",
        "memory.waits:after_snooze",
        "if wait.kind is WaitKind.EVENT",
        "if False",
    ),
    Mutation(
        "a timeout is not saved",
        WAITS + "finish",
        "self._record_event_timeout(event_key(wait.name))",
        "EVENT_TIMED_OUT",
    ),
    Mutation(
        "a job polls for its children",
        "memory.waits:after_snooze",
        "if job.pending_parents",
        "if False",
    ),
    Mutation(
        "children are enqueued again", WAITS + "begin_gather", "if saved is None:", "if True:"
    ),
)
