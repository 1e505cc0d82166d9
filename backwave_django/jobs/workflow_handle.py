"""A workflow from the outside: what has become of it, and what can be done about it."""

from __future__ import annotations

from typing import TYPE_CHECKING
from uuid import UUID

from asgiref.sync import sync_to_async

from backwave_django.core.errors import InvalidOption, WorkflowGone
from backwave_django.core.workflows import RetryScope, status_of
from backwave_django.jobs import ports
from backwave_django.jobs.actors import actor_of
from backwave_django.jobs.handle import JobHandle
from backwave_django.jobs.ids import read_id

if TYPE_CHECKING:
    from collections.abc import Mapping
    from typing import Self

    from backwave_django.core.contract import WorkflowAnswer
    from backwave_django.core.states import JobState
    from backwave_django.core.workflows import WorkflowStatus
    from backwave_django.jobs.ports import WorkflowRecord


class WorkflowHandle:
    """A reference to a workflow. Create one from the ID of any workflow."""

    __slots__ = ("_record", "id")

    def __init__(self, workflow_id: UUID | str) -> None:
        self.id = read_id(workflow_id, option="workflow_id")
        self._record: WorkflowRecord | None = None

    def __repr__(self) -> str:
        return f"<WorkflowHandle {self.id}>"

    def __eq__(self, other: object) -> bool:
        return isinstance(other, WorkflowHandle) and other.id == self.id

    def __hash__(self) -> int:
        return hash(self.id)

    def refresh(self) -> Self:
        """Read the workflow again and return this handle. Raises ``WorkflowGone``."""
        self._record = ports.wired().flows.read(self.id)
        if self._record is None:
            raise WorkflowGone(self.id)
        return self

    async def arefresh(self) -> Self:
        """``refresh`` for async code."""
        return await sync_to_async(self.refresh)()

    @property
    def record(self) -> WorkflowRecord:
        """The workflow as it was last read. Raises ``WorkflowGone``."""
        if self._record is None:
            self.refresh()
        assert self._record is not None
        return self._record

    @property
    def name(self) -> str:
        """The name. Raises ``WorkflowGone``."""
        return self.record.name

    @property
    def counts(self) -> Mapping[JobState, int]:
        """The number of jobs in each state, as last read. States without jobs are left out."""
        return self.record.counts

    @property
    def status(self) -> WorkflowStatus:
        """The state of the whole workflow, as last read. Raises ``WorkflowGone``."""
        found = status_of(self.record.counts)
        assert found is not None, "a workflow goes with its last job"
        return found

    @property
    def steps(self) -> Mapping[str, JobHandle]:
        """The jobs of the named steps, by name."""
        return {name: JobHandle(job_id) for name, job_id in self.record.steps.items()}

    def cancel(self, *, actor: str, reason: str = "") -> WorkflowAnswer:
        """Cancel all waiting jobs, and ask the running ones to stop.

        ``actor`` is your name for the operator log.
        """
        return ports.wired().flows.cancel(self.id, actor=actor_of(actor, reason))

    def retry(
        self, scope: RetryScope | str = RetryScope.FAILED, *, actor: str, reason: str = ""
    ) -> WorkflowAnswer:
        """Run the failed jobs again, and the jobs that were cancelled because of them.

        With ``failed_and_below``, all jobs that depend on them run again too.
        """
        if scope not in tuple(RetryScope):
            raise InvalidOption("scope", scope, "must be 'failed' or 'failed_and_below'")
        flows, who = ports.wired().flows, actor_of(actor, reason)
        return flows.retry(self.id, scope=RetryScope(scope), actor=who)

    def restart(self, *, actor: str, reason: str = "") -> WorkflowAnswer:
        """Enqueue a copy of a workflow that has ended.

        The answer's ``restarted_as`` is the ID of the copy.
        """
        return ports.wired().flows.restart(self.id, actor=actor_of(actor, reason))
