"""Deliberate bugs in how atomic jobs are committed and rolled back."""

from tests.simulation.mutations.driver import Mutation

ATOMIC = (
    Mutation(
        "writes are kept though the fence refuses",
        "driver.atomic:release_event_if_unrecorded",
        "row.verdict is ReportStatus.APPLIED",
        "True",
    ),
    Mutation(
        "what a failed body wrote is committed",
        "driver.atomic:decide_commit_or_rollback",
        "not isinstance(ended, e.AttemptSucceeded)",
        "False",
    ),
    Mutation(
        "a success whose writes are rolled back is reported",
        "driver.atomic:release_event_for_outcome",
        "return e.AttemptReleased(",
        "return e.AttemptSucceeded(outcome.lease_id, outcome.started_at, outcome.finished_at)"
        " or e.AttemptReleased(",
    ),
    Mutation(
        "a commit without an answer is taken for done",
        "driver.atomic:resolve_unconfirmed_commit",
        "if recorded:",
        "if True:",
    ),
    Mutation(
        "a commit without an answer is reported again",
        "driver.atomic:resolve_unconfirmed_commit",
        "if recorded:",
        "if False:",
    ),
    Mutation(
        "who looks for a commit finds any",
        "memory_store.reports:has_run_succeeded",
        "any(row.run == run and row.kind is OutcomeKind.SUCCEEDED for row in history)",
        "True",
    ),
    Mutation(
        "a committed body keeps its slot",
        "driver.slots:Slots.forget_committed",
        "self._held.pop_running(lease_id)",
        "pass",
    ),
    Mutation(
        "what was decided without a committed body is reported",
        "driver.slots:Slots.forget_committed",
        "self._held.drop_outcome(lease_id, has_succeeded=True)",
        "pass",
    ),
    Mutation(
        "a drain does not wait for callbacks",
        "driver.driver:Driver._advance_drain",
        "self._held.callbacks and not is_time_up",
        "False",
    ),
    Mutation(
        "a pump that stops by itself does not wait for callbacks",
        "driver.callbacks:CallbackWait.has_run_out",
        " and self._gives_up_at <= now",
        "",
    ),
)
