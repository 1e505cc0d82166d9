"""``manage.py backwave_why JOB_ID``."""

from argparse import ArgumentParser
from collections.abc import Iterable
from datetime import datetime
from itertools import chain, islice
from typing import Any, Final
from uuid import UUID

from django.core.management.base import CommandError

from backwave_django import monitor
from backwave_django.conf import get_config
from backwave_django.core.celery_names import readable_job_name
from backwave_django.core.lifecycle.states import JobState
from backwave_django.core.lifecycle.workflows import FAILED_STATES
from backwave_django.jobs.ids import parse_id_or_none
from backwave_django.jobs.records import Reason, WorkflowRecord
from backwave_django.management.base import DatabaseCommand
from backwave_django.management.ids import resolve_job_ids
from backwave_django.management.results import format_job_count
from backwave_django.management.selection import MAX_LISTED_ITEMS
from backwave_django.monitor.labels import state_label
from backwave_django.monitor.redaction import collect_secrets, render_masked_arguments

#: The states of a workflow's jobs that are listed. Causes come before their consequences.
_STATES_BY_INTEREST: Final = (
    *sorted(FAILED_STATES),
    JobState.LEASED,
    JobState.SCHEDULED,
    JobState.AWAITING,
    JobState.CANCELLED,
)


class Command(DatabaseCommand):
    """Explain why a job is not running."""

    help = (
        "Explain why a job is not running. The first reason is the decisive one. Also show the "
        "job's arguments, last error and traceback, and a running job's stack and last log lines, "
        "with secrets masked. For a workflow, give the decisive reason for each job that has not "
        "succeeded."
    )

    def add_arguments(self, parser: ArgumentParser) -> None:
        """Add the ID."""
        parser.add_argument(
            "job", metavar="JOB_ID", help="The ID of a job, a Celery or Django task, or a workflow."
        )

    def handle(self, *args: Any, **options: Any) -> None:
        """Explain a job or a workflow."""
        workflow_id = parse_id_or_none(options["job"])
        if workflow_id is not None and (workflow := monitor.read_workflow(workflow_id)):
            self._explain_workflow(workflow)
        else:
            (job_id,) = resolve_job_ids(self, "why", [options["job"]])
            self._explain_job(job_id)

    def _explain_workflow(self, workflow: WorkflowRecord) -> None:
        """Print the workflow's status, and the decisive reason of jobs that have not succeeded."""
        status = monitor.workflow_status_label(workflow.status, workflow)
        counts = ", ".join(f"{n:,} {state_label(state)}" for state, n in workflow.counts.items())
        self.stdout.write(f"Workflow {workflow.name} {workflow.id}: {status} ({counts})")
        if workflow.restarted_as is not None:
            self.stdout.write(f"Its copy is workflow {workflow.restarted_as}.")
        clock = monitor.database_clock()
        conditions = monitor.JobConditions({"workflow": str(workflow.id)}, clock)
        states = [state for state in _STATES_BY_INTEREST if state in workflow.counts]
        job_ids = chain.from_iterable(
            monitor.MatchingJobs(conditions, states=frozenset({state})).ids() for state in states
        )
        for job_id in islice(job_ids, MAX_LISTED_ITEMS):
            if details := monitor.read_job(job_id, clock=clock):
                self._print_reasons(details, details.reasons[:1], clock=clock)
        if (others := sum(workflow.counts[state] for state in states) - MAX_LISTED_ITEMS) > 0:
            self.stdout.write(f"Not listed: {format_job_count(others)}.")

    def _print_reasons(
        self, details: monitor.JobDetail, reasons: Iterable[Reason], *, clock: datetime
    ) -> None:
        job = details.job
        state = monitor.read_wait_labels([job], clock=clock).get(job.pk, job.get_state_display())
        self.stdout.write(
            f"{readable_job_name(job.wire_name)} {job.pk}: {state}, queue {job.queue}"
        )
        for reason in reasons:
            self.stdout.write(f"{'*' if reason.blocks else '-'} {reason.text}")

    def _explain_job(self, job_id: UUID) -> None:
        """Print the job's reasons, steps and attempts, and then its arguments and last error."""
        clock = monitor.database_clock()
        shows_values = get_config().expose_sensitive
        details = monitor.read_job(job_id, clock=clock, values=shows_values, failures=shows_values)
        if details is None:
            raise CommandError(
                f"Job {job_id} does not exist: it was purged, rolled back or never saved."
            )
        self._print_reasons(details, details.reasons, clock=clock)
        for warning in details.saved.warnings:
            self.stdout.write(f"- {warning}")
        if details.saved.is_cut:
            self.stdout.write("  earlier steps are omitted")
        for step in details.saved.steps:
            when = monitor.format_instant(step.at, now=clock)
            self.stdout.write(f"  step “{step.name}”, {step.kind}, {when}: {step.status}")
        for attempt in details.attempts_excluding_waits:
            outcome = attempt.outcome
            when = monitor.format_instant(outcome.finished_at, now=clock)
            error = f" {outcome.error_class}" if outcome.error_class else ""
            label = monitor.outcome_label(outcome)
            self.stdout.write(f"  attempt {outcome.attempt}: {label}{error}, {when}")
        if shows_values:
            arguments = render_masked_arguments(details.job.payload, details.job.wire_name)
            if arguments != "{}":
                self._print_section("Arguments:", arguments)
            self._print_last_error(details)
            self._print_running_attempt(details, clock=clock)

    def _print_running_attempt(self, details: monitor.JobDetail, *, clock: datetime) -> None:
        if (lease := details.lease) is None:
            return
        secrets = collect_secrets(details.job, details.saved.steps)
        if lease.log:
            self._print_section("Last log lines:", secrets.mask(lease.log))
        if lease.stack and lease.sampled_at:
            when = monitor.format_instant(lease.sampled_at, now=clock)
            self._print_section(f"Stack, sampled {when}:", secrets.mask_traceback(lease.stack))

    def _print_last_error(self, details: monitor.JobDetail) -> None:
        outcome = next(
            (each.outcome for each in details.attempts if each.outcome.error_class), None
        )
        if outcome is None:
            return
        secrets = collect_secrets(details.job, details.saved.steps)
        message = f": {secrets.mask(outcome.message)}" if outcome.message else ""
        self._print_section(
            f"Last error, in attempt {outcome.attempt}:", f"{outcome.error_class}{message}"
        )
        if outcome.traceback:
            self._print_section("", secrets.mask_traceback(outcome.traceback))

    def _print_section(self, heading: str, text: str) -> None:
        """Print stored text indented, so that none of its lines can pass for a reason."""
        self.stdout.write(heading)
        for line in text.rstrip().split("\n"):
            self.stdout.write(f"  {line}")
