"""Deliberate bugs in observers, workflow actions and the handling of lost jobs."""

from tests.simulation.mutations.driver import Mutation

REACTIONS = (
    Mutation(
        "one end of many goes unobserved",
        "memory_store.observers:enqueue_observer_jobs",
        "for row in rows for job",
        "for row in rows[:1] for job",
    ),
    Mutation(
        "ends are told of again",
        "memory_store.observers:enqueue_observer_jobs",
        "tables.unobserved_outcomes = tables.unobserved_outcomes, []",
        "tables.unobserved_outcomes = tables.unobserved_outcomes, tables.unobserved_outcomes",
    ),
    Mutation(
        "ends of what waited go unobserved",
        "memory_store.tables:Tables.append",
        "if row.cause is not None and",
        "if row.cause is not None and row.run is not None and",
    ),
    Mutation(
        "a cancelled workflow lets run what runs",
        "memory_store.workflows:WorkflowActions._cancel",
        "lease.cancel_requested = True",
        "lease.cancel_requested = lease.cancel_requested",
    ),
    Mutation(
        "a retried workflow keeps what was spent",
        "memory_store.workflows:WorkflowActions._reschedule",
        "job.spent, job.due_at, job.deadline, job.unroutable_since = 0,",
        "job.spent, job.due_at, job.deadline, job.unroutable_since = job.spent,",
    ),
    Mutation(
        "a retried workflow does not wait for its parents",
        "memory_store.workflows:WorkflowActions._reschedule",
        "self._tables.move(job, initial.state, at=self._now)",
        "self._tables.move(job, JobState.SCHEDULED, at=self._now)",
    ),
    Mutation(
        "what is done to a workflow leaves no trace",
        "memory_store.workflows:WorkflowActions._run_and_audit",
        "self._tables.actions.append(",
        "list().append(",
    ),
    Mutation(
        "a suspect shares a process",
        "lifecycle.crashes:CrashSuspectTracker.choose_process",
        "if job.lost and self.needs_trial(job) and not may_share:",
        "if False:",
    ),
    Mutation(
        "what must not start twice is started again after a loss",
        "lifecycle.crashes:next_state_after_loss",
        "if loss.at_most_once:",
        "if False:",
    ),
    Mutation(
        "what must not start twice is started again after a shutdown",
        "driver.verdicts:outcome_for_release",
        "ran and job.at_most_once",
        "False",
    ),
)
