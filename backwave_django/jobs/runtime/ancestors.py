"""Finds the ancestors of a running job: the jobs that it waited for, even indirectly."""

from typing import Any, Protocol
from uuid import UUID

lazy from django.tasks.base import Task

from backwave_django.core.errors import NotAnAncestor
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.jobs import ports
from backwave_django.jobs.handles import JobHandle, set_record
from backwave_django.jobs.records import JobRecord
from backwave_django.jobs.validators import is_task, task_name_and_aliases
from backwave_django.logs import SafeLogger

logger = SafeLogger("backwave.job")


#: The ways in which a job function can name an ancestor.
type Ancestor = JobHandle | JobTypeWithOutput[Any] | Task[..., Any] | UUID | str

_NOT_AN_ANCESTOR_HINT = (
    "only a job that it waits for is guaranteed to have finished: name it with after=..."
)


class JobTypeWithOutput[R](Protocol):
    """A job type, as ``ctx.output_of`` takes it.

    This protocol tells type checkers the type of the output.
    """

    @property
    def wire_name(self) -> str:
        """The name that jobs of this type are stored under."""

    @property
    def aliases(self) -> tuple[str, ...]:
        """Earlier names of the job type, under which jobs may still be stored."""

    def __call__(self, *args: Any, **kwargs: Any) -> R:
        """Run the job function."""


class JobAncestors:
    """Finds the ancestors of a running job. Each lookup takes one or two round trips.

    A function that is called directly has no stored job and no parents. It may read any job by ID.
    """

    def __init__(self, job: LeasedJob, *, is_stored: bool) -> None:
        self._job = job
        self._is_stored = is_stored

    def parents(self, *, is_rerun: bool) -> tuple[JobHandle, ...]:
        """Read the jobs that this job waited for directly."""
        records = ports.get_ports().ancestors.parents(self._job.job_id) if self._is_stored else ()
        # A rerun repeats a succeeded job, whose parents may have been deleted without a trace.
        if is_rerun:
            message = "job %s is a rerun, so ctx.parents has only the parents that still exist: %d"
            logger.warning(message, self._job.job_id, len(records))
        return tuple(self._to_handle(record) for record in records)

    def find(self, ancestor_ref: Ancestor) -> JobHandle:
        """Read one ancestor. Raises ``NotAnAncestor``, or ``JobGone`` in a direct call."""
        if self._is_stored:
            record = self._find_ancestor_record(ancestor_ref)
            return self._to_handle(record)
        if isinstance(ancestor_ref, JobHandle | UUID):
            job_id = ancestor_ref.id if isinstance(ancestor_ref, JobHandle) else ancestor_ref
            return self._to_handle(JobHandle(job_id).record)
        raise NotAnAncestor(
            f"{self._job.wire_name} was called directly, so it has no ancestors: pass output_of "
            "the handle of a job"
        )

    def _to_handle(self, record: JobRecord) -> JobHandle:
        return set_record(JobHandle(record.id), record)

    def _find_ancestor_record(self, ancestor: Ancestor) -> JobRecord:
        if isinstance(ancestor, JobHandle):
            return self._find_by_job_id(ancestor.id, f"job {ancestor.id}")
        if isinstance(ancestor, UUID):
            return self._find_by_job_id(ancestor, f"job {ancestor}")
        if isinstance(ancestor, str):
            return self._find_by_step_or_job_name(ancestor)
        if is_task(ancestor):
            return self._find_by_job_type(task_name_and_aliases(ancestor))
        return self._find_by_job_type((ancestor.wire_name, *ancestor.aliases))

    def _find_by_job_id(self, job_id: UUID, description: str) -> JobRecord:
        record = ports.get_ports().ancestors.ancestor(self._job.job_id, job_id)
        if record is None:
            raise NotAnAncestor(
                f"{description} is not an ancestor of this {self._job.wire_name} "
                f"job {self._job.job_id}; {_NOT_AN_ANCESTOR_HINT}"
            )
        return record

    def _find_by_step_or_job_name(self, name: str) -> JobRecord:
        if self._job.workflow is not None:
            step_job_id = ports.get_ports().ancestors.find_step_job_id(self._job.workflow, name)
            if step_job_id is not None:
                return self._find_by_job_id(step_job_id, f"step {name!r}, job {step_job_id},")
        return self._find_by_job_type((name,))

    def _find_by_job_type(self, wire_names: tuple[str, ...]) -> JobRecord:
        records = ports.get_ports().ancestors.find_ancestors_by_type(self._job.job_id, wire_names)
        if len(records) == 1:
            return records[0]
        if records:
            raise NotAnAncestor(
                f"more than one ancestor of this job is a {wire_names[0]}: name the step, or read "
                "ctx.parents"
            )
        raise NotAnAncestor(
            f"no ancestor of this {self._job.wire_name} job is a step or a job type "
            f"{wire_names[0]!r}; {_NOT_AN_ANCESTOR_HINT}"
        )
