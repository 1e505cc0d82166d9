"""The jobs that an action is about: one, those selected in a list, or all that the list shows.

A ``JobSelection`` lasts for one request. The confirmation page, its form and its warnings all ask
it about the jobs, so it caches the results that need a query.
"""

# Without this, defining the classes below would load the lazy names in their annotations.
from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import datetime, timedelta
from functools import cached_property
from time import monotonic  # noqa: TID251 - A request has a time limit.
from typing import Any, Final
from uuid import UUID

from django.db.models import Q
from django.utils.html import format_html, format_html_join
from django.utils.translation import gettext as _
from django.utils.translation import ngettext
from msgspec import Struct, field

from backwave_django import monitor, operations
from backwave_django.admin.display import cells
from backwave_django.conf import get_config
from backwave_django.core import bounds
from backwave_django.core.celery_names import readable_job_name
from backwave_django.core.lifecycle.states import REQUEUEABLE_STATES, TERMINAL_JOB_STATES, JobState
from backwave_django.models import Job
from backwave_django.monitor.formats import format_number
from backwave_django.operations.arguments import iter_slices
from backwave_django.operations.requeues import find_dismissed, find_stopped_steps
from backwave_django.store import default_store
from backwave_django.store.dismissals import is_dismissed
lazy from backwave_django.admin.jobs.unaffected import MoveProgress
lazy from backwave_django.core.lifecycle.checkpoints import WaitKind
lazy from backwave_django.core.lifecycle.workflow_seals import WorkflowSeal
lazy from backwave_django.monitor.jobs.details import read_payload_and_error_previews
lazy from backwave_django.monitor.jobs.gatherers import find_gatherers
lazy from backwave_django.monitor.jobs.open_waits import read_awaited_events
lazy from backwave_django.monitor.redaction import render_arguments_preview
lazy from backwave_django.operations.closed_owners import find_jobs_of_closed_owners
lazy from backwave_django.operations.reruns import RerunPlan, plan_rerun

#: The limits of one request, because a web server aborts a request that takes much longer.
MAX_JOBS_PER_ACTION: Final = bounds.MAX_ROWS_COUNTED_PER_PAGE
ACTION_TIME_LIMIT: Final = timedelta(seconds=15)
#: The key of the search term, beside the conditions that commands also accept.
SEARCH_FILTER_KEY: Final = "search"
#: The maximum number of jobs that a page lists, and of types and queues that it names.
MAX_LISTED: Final = 20
MAX_NAMED: Final = 5


class BoundedJobIds:
    """The job IDs that one request acts on.

    It yields them for at most ``ACTION_TIME_LIMIT``. After an iteration, ``has_more`` tells whether
    any are left.
    """

    def __init__(self, ids: Iterable[UUID]) -> None:
        self._ids = ids
        self.has_more = False

    def __iter__(self) -> Iterator[UUID]:
        deadline = monotonic() + ACTION_TIME_LIMIT.total_seconds()
        for number, job_id in enumerate(self._ids):
            # The time limit applies only between slices.
            ends_slice = number and not number % bounds.MAX_BATCH
            if ends_slice and monotonic() >= deadline:
                self.has_more = True
                return
            yield job_id


class JobSelection(Struct, frozen=True, dict=True):
    """The jobs chosen for an admin action. ``jobs`` has the first ones.

    ``kinds`` counts all of them by their properties, such as type, state and having a unique key.
    That lets a method skip its query if no job can be affected. But ``from_jobs`` does not find out
    ``is_parent``, so methods rely on that property only if ``selection`` is set.

    ``selection`` is set if the user chose all jobs that match the conditions ``filter_values``.
    ``job_ids`` has up to ``MAX_JOBS_PER_ACTION`` of those, and ``has_more`` tells whether further
    jobs match. ``dropped_count`` jobs were counted on the confirmation page, but no longer match.
    """

    jobs: Sequence[Job]
    kinds: Counter[monitor.JobCountKey]
    job_ids: Sequence[UUID]
    #: The URL of the list that the jobs were chosen from.
    back_url: str = ""
    #: The hidden form fields that select the same jobs again.
    hidden: Sequence[tuple[str, str]] = ()
    selection: monitor.MatchingJobs | None = None
    filter_values: Mapping[str, str] = field(default_factory=dict)
    has_more: bool = False
    dropped_count: int = 0
    #: Whether dismissed jobs match too, but were not counted, because they would crowd others out.
    omits_dismissed: bool = False
    #: The new queue and priority of an unfinished move. Jobs that already have them are left out.
    move_progress: MoveProgress | None = None
    #: Whether the user may see who paused a queue and why, the jobs' arguments, and schedules.
    sees_queues: bool = False
    sees_arguments: bool = False
    sees_schedules: bool = False
    #: The database's time, if the page has read it already.
    clock: datetime | None = None

    @classmethod
    def from_jobs(cls, jobs: Sequence[Job], **options: Any) -> JobSelection:
        """Return a selection of these jobs."""
        kinds = Counter(
            monitor.JobCountKey(
                readable_job_name(job.wire_name),
                job.queue,
                job.state,
                has_key=bool(job.unique_key),
                has_schedule=bool(job.schedule),
                has_workflow=job.workflow is not None,
                has_owner=job.owner is not None,
                is_dismissed=is_dismissed(job),
            )
            for job in jobs
        )
        return cls(jobs, kinds, [job.pk for job in jobs], **options)

    @property
    def total(self) -> int:
        """The number of jobs."""
        return self.kinds.total()

    @property
    def is_single_job(self) -> bool:
        """Whether the user has picked exactly one job."""
        return self.selection is None and self.total == 1

    @property
    def dismissed_count(self) -> int:
        """The number of dismissed jobs."""
        return sum(number for kind, number in self.kinds.items() if kind.is_dismissed)

    @cached_property
    def skipped_dismissed_ids(self) -> set[UUID]:
        """The dismissed jobs that a requeue skips. That of a single job asks the user instead."""
        if self.is_single_job or not self.dismissed_count:
            return set()
        return find_dismissed(self.job_ids)

    @cached_property
    def succeeded_duplicate_count(self) -> int:
        """The number of jobs whose unique key has succeeded in another job since."""
        has_keys = any(kind.has_key for kind in self.kinds)
        return len(operations.find_repeats(self.job_ids)) if has_keys else 0

    @cached_property
    def stopped_steps(self) -> dict[UUID, WorkflowSeal]:
        """The ended jobs that a requeue skips, because their workflows were cancelled or restarted.

        Each job's ``WorkflowSeal`` says which of the two happened.
        """
        if not any(kind.has_workflow and kind.state in REQUEUEABLE_STATES for kind in self.kinds):
            return {}
        return find_stopped_steps(self._list_ids_in_states(REQUEUEABLE_STATES))

    @cached_property
    def _states_of_closed_jobs(self) -> dict[UUID, JobState]:
        has_owners = any(kind.has_owner for kind in self.kinds)
        return find_jobs_of_closed_owners(self.job_ids) if has_owners else {}

    @property
    def ids_of_open_owners(self) -> list[UUID]:
        """The IDs of the jobs, except those that a closed owner keeps from running."""
        return [job_id for job_id in self.job_ids if job_id not in self._states_of_closed_jobs]

    @property
    def ids_to_requeue(self) -> list[UUID]:
        """The ``ids_of_open_owners``, except those that a requeue skips as dismissed."""
        return [each for each in self.ids_of_open_owners if each not in self.skipped_dismissed_ids]

    def find_jobs_of_closed_owners(self, action: str) -> set[UUID]:
        """Return the jobs that an action leaves out, because their owners are closed."""
        states = operations.STATES[action]
        return {job_id for job_id, state in self._states_of_closed_jobs.items() if state in states}

    @cached_property
    def needed_count(self) -> int:
        """The number of ended jobs that can't be deleted, because unfinished jobs need them."""
        has_links = any(kind.is_parent or kind.has_workflow for kind in self.kinds)
        if self.selection is not None and not has_links:
            return 0
        slices = iter_slices(self._list_ids_in_states(TERMINAL_JOB_STATES))
        return sum(len(default_store().find_needed_jobs(id_slice)) for id_slice in slices)

    def _list_ids_in_states(self, states: frozenset[JobState]) -> list[UUID]:
        # Checking ``jobs`` is enough. Jobs that were picked one by one are all in it, and those
        # that were chosen by conditions are only in states to which the action applies.
        others = {job.pk for job in self.jobs if job.state not in states}
        return [job_id for job_id in self.job_ids if job_id not in others]

    @cached_property
    def step_names(self) -> list[str]:
        """The names of the steps that one of the jobs of each type has saved."""
        clock = monitor.database_clock()
        samples = {job.wire_name: job for job in self.jobs}
        saved = (monitor.read_saved_steps(job, clock=clock) for job in samples.values())
        return list(dict.fromkeys(step.name for each in saved for step in each.steps))

    @cached_property
    def awaited_events(self) -> Sequence[str]:
        """The events that the first job is waiting for, and that can still be sent."""
        job = self.jobs[0]
        if not any(wait.kind is WaitKind.EVENT for wait in monitor.get_open_waits(job)):
            return ()
        return read_awaited_events([job], using=get_config().database).get(job.pk, ())

    @cached_property
    def rerun_plan(self) -> RerunPlan:
        """What a rerun of the jobs would do."""
        return plan_rerun(self.job_ids)

    @cached_property
    def _parts_by_action(self) -> dict[str, list[UUID]]:
        """The cache of ``find_parts``, which starts empty."""
        return {}

    def find_parts(self, action: str) -> list[UUID]:
        """Return the jobs' parts to which an action applies. They are read only once."""
        if action not in self._parts_by_action:
            self._parts_by_action[action] = operations.find_parts(self.job_ids, action=action)
        return self._parts_by_action[action]

    @cached_property
    def gatherers(self) -> list[UUID]:
        """The other jobs that have failed because one of these jobs, a part of theirs, failed."""
        if self.selection is not None and not any(kind.is_parent for kind in self.kinds):
            return []
        return sorted(find_gatherers(self.ids_to_requeue))

    def count_in_states(self, states: frozenset[JobState]) -> int:
        """Return how many of the jobs are in one of ``states``."""
        return sum(number for kind, number in self.kinds.items() if kind.state in states)

    def ids_to_change(self, *, without: Q | None = None) -> Iterator[UUID]:
        """Yield the jobs' IDs for the action itself, except for the jobs that match ``without``.

        A job that was chosen by conditions must still meet them when its slice has its turn.
        """
        if self.selection is not None:
            return self.selection.ids_among(self.job_ids, without=without)
        skipped = set[UUID]()
        if without:
            rows = Job.objects.using(get_config().database).filter(without, pk__in=self.job_ids)
            skipped.update(rows.values_list("pk", flat=True))
        return (job_id for job_id in self.job_ids if job_id not in skipped)

    def iter_summary_lines(self, *, clock: datetime) -> Iterator[object]:
        """Yield lines for the confirmation page: the filters, and a summary of the jobs."""
        if self.selection is not None:
            yield from self._describe_filters()
            notes = (self.selection.tenant_note, self.selection.describe_unselected_names())
            yield from filter(None, notes)
        if self.selection is not None and self.selection.skipped_masked_arguments:
            yield monitor.describe_skipped_masked_arguments(self.selection.skipped_masked_arguments)
        if self.total == 1 and not self.has_more:
            job = self.jobs[0]
            wait_labels = monitor.read_wait_labels([job], clock=clock)
            yield cells.state_badge(job.state, wait_labels.get(job.pk, ""))
        elif self.has_more:
            text = _(
                "More than %(most)s jobs match. The action applies to the first %(most)s of them."
            )
            yield text % {"most": format_number(self.total)}
        elif self.total:
            text = ngettext("%(count)s job", "%(count)s jobs", self.total)
            yield text % {"count": format_number(self.total)}
        if self.total > 1:
            yield ", ".join(
                f"{name}: {format_number(number)}"
                for name, number in self._most_common_values("wire_name")
            )

    def _describe_filters(self) -> Iterator[object]:
        filters = dict(self.filter_values)
        if not filters:
            yield _("No filter is set, so this applies to jobs of all types and queues.")
        if search := filters.pop(SEARCH_FILTER_KEY, None):
            yield format_html("{} <code>{}</code>", _("Search:"), search)
        if filters:
            conditions = format_html_join(", ", "<code>{}={}</code>", filters.items())
            yield format_html("{} {}", _("Filters:"), conditions)
        if self.move_progress and self.move_progress.values:
            yield _("Jobs that have the queue and priority of your last change are left out.")

    def format_sample_jobs(self, *, clock: datetime) -> list[object]:
        """Return the ID, type, state and visible arguments of the first jobs, as HTML."""
        jobs = self.jobs[:MAX_LISTED]
        wait_labels = monitor.read_wait_labels(jobs, clock=clock)
        arguments = {}
        if self.sees_arguments:
            previews = read_payload_and_error_previews([job.pk for job in jobs])
            arguments = {
                job.pk: render_arguments_preview(previews[job.pk][0], job.wire_name)
                for job in jobs
                if job.pk in previews
            }
        return [
            format_html(
                "<code>{}</code> {} ({}) {}",
                job.pk,
                readable_job_name(job.wire_name),
                wait_labels.get(job.pk) or job.get_state_display(),
                arguments.get(job.pk, ""),
            )
            for job in jobs
        ]

    def queues(self) -> list[str]:
        """Return the queues that have the most of these jobs, up to ``MAX_NAMED``."""
        return [name for name, _number in self._most_common_values("queue")]

    def _most_common_values(self, column: str) -> list[tuple[str, int]]:
        counts: Counter[str] = Counter()
        for kind, number in self.kinds.items():
            counts[getattr(kind, column)] += number
        return counts.most_common(MAX_NAMED)
