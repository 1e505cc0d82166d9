"""Deliberate bugs in lines of jobs and in waits."""

from tests.simulation.mutations.driver import Mutation

WAITS = "jobs.runtime.durable.waits:DurableWaits."
WAITING = (
    Mutation(
        "a job does not wait its turn",
        "memory_store.lines:enqueue_in_key_order",
        "if row.pending_parents",
        "if False",
    ),
    Mutation(
        "a gap in a line stays open",
        "memory_store.lines:relink_lines",
        "for edge in behind:",
        "for edge in ():",
    ),
    Mutation(
        "a running job takes a change",
        "memory_store.lines:_can_overwrite_debounced",
        " or last.run > 0",
        "",
    ),
    Mutation(
        "a change is dropped",
        "memory_store.lines:enqueue_in_key_order",
        "replace(job, **kept, **policy)",
        "last.new",
    ),
    Mutation(
        "a change does not postpone its job",
        "memory_store.lines:enqueue_in_key_order",
        "last.due_at = ",
        "_ = ",
    ),
    Mutation(
        "a sleep ends early",
        WAITS + "_resolve_end_time",
        "as_delay(duration, option=option)",
        "duration / 2",
    ),
    Mutation(
        "an event does not wake its job",
        "memory_store.waits:send_event",
        "job.due_at = min(job.due_at, now)",
        "pass",
    ),
    Mutation(
        "an event during the attempt is not noticed",
        "memory_store.waits:state_after_snooze",
        "if wait.kind is WaitKind.EVENT",
        "if False",
    ),
    Mutation(
        "a timeout is not saved",
        WAITS + "get_result_or_raise",
        "self._save_timeout_unless_event_arrived(event_key(wait.name))",
        "EVENT_TIMED_OUT",
    ),
    Mutation(
        "a job polls for its children",
        "memory_store.waits:state_after_snooze",
        "if job.pending_parents",
        "if False",
    ),
    Mutation(
        "children are enqueued again", WAITS + "begin_gather", "if saved is None:", "if True:"
    ),
)
