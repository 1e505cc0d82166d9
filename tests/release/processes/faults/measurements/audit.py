"""Follows each job of a soak to its end, which must be seen before a purge deletes the job."""

from collections import Counter
from queue import SimpleQueue
from typing import NamedTuple
from uuid import UUID

from backwave_django.core.lifecycle.crashes import MAX_CRASHES
from backwave_django.core.lifecycle.states import TERMINAL_JOB_STATES
from backwave_django.models import Job, Outcome
from tests.release.processes.app.ledger import Ledger

_ONCE = "ground.work_once"
#: The causes for which a job of the soak may end without success.
_EXPECTED_CAUSES = {
    "field.fail": {"failed", "crashed"},
    "ground.work": {"operator", "expired"},
    _ONCE: {"crashed", "interrupted"},
}


class _End(NamedTuple):
    wire_name: str
    state: str
    cause: str | None
    crashed: int

    @property
    def is_expected(self) -> bool:
        causes = _EXPECTED_CAUSES.get(self.wire_name, ())
        return self.state == "succeeded" or self.cause in causes or self.crashed >= MAX_CRASHES


class JobAudit:
    """The ends of all jobs. Only ``expect`` may be called from another thread."""

    def __init__(self) -> None:
        self._new: SimpleQueue[UUID] = SimpleQueue()
        self._ends: dict[UUID, _End] = {}
        self.pending: set[UUID] = set()
        self.crashes: set[int] = set()

    def expect(self, job_id: UUID) -> None:
        self._new.put(job_id)

    def collect(self) -> None:
        """Note the jobs that have ended, and the attempts that have crashed."""
        while not self._new.empty():
            self.pending.add(self._new.get())
        ended = Job.objects.filter(id__in=self.pending, state__in=TERMINAL_JOB_STATES)
        for job_id, *end in ended.values_list("id", *_End._fields):
            self._ends[job_id] = _End(*end)
            self.pending.remove(job_id)
        self.crashes.update(Outcome.objects.filter(kind="crashed").values_list("id", flat=True))

    def format_ends(self) -> list[str]:
        ends = Counter(
            f"{end.wire_name} {end.state} {end.cause or ''}" for end in self._ends.values()
        )
        lines = [f"{count:8} {name}" for name, count in sorted(ends.items())]
        return [*lines, f"{ends.total():8} jobs in all"]

    def count_violations(self, ledger: Ledger) -> dict[str, int]:
        """Return how many jobs have broken each promise."""
        starts = Counter(entry.job_id for entry in ledger.of("start"))
        finished = {entry.job_id for entry in ledger.of("finish")}
        once = {job_id for job_id, end in self._ends.items() if end.wire_name == _ONCE}
        succeeded = {
            job_id
            for job_id, end in self._ends.items()
            if end.state == "succeeded" and end.wire_name in {_ONCE, "ground.work"}
        }
        return {
            "jobs were lost": len(self.pending),
            "jobs ended unexpectedly": sum(not end.is_expected for end in self._ends.values()),
            "jobs succeeded without finishing": len(succeeded - finished),
            "at_most_once jobs ran twice": sum(starts[job_id] > 1 for job_id in once),
        }
