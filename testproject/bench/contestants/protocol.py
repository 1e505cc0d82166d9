"""What the runner asks of a contestant."""

from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Protocol


class Contestant(Protocol):
    """A job system that runs the bodies of ``testproject.bench.bodies``.

    ``vendors`` names the databases it can use; a system on a broker lists all.
    """

    vendors: tuple[str, ...]
    #: Whether its workers may stay up, suspended, while another contestant runs its round.
    can_be_suspended: bool = True
    #: Its calls for the ``request-*`` workloads, by kind. Each takes a key.
    keyed_calls: Mapping[str, Callable[[str], object]] = {}
    #: The bodies that it calls once for many jobs.
    batch_bodies: Collection[str] = ()

    def prepare(self) -> None:
        """Make what it stores its jobs in. Called for each workload, after ``migrate``."""

    def clear(self) -> None:
        """Remove all jobs."""

    def enqueue(self, body: str, number: int) -> None:
        """Enqueue one job, the way its documentation shows first."""

    def enqueue_many(self, body: str, numbers: Sequence[int]) -> bool:
        """Enqueue in bulk; false when it has no way to."""

    def enqueue_chain(self, numbers: Sequence[int]) -> None:
        """Enqueue empty jobs of which each waits for the one before it."""
        raise SystemExit("it has no chains")

    def worker(self, *, slots: int) -> list[str]:
        """Return the command of one worker process with ``slots`` jobs at a time."""

    def unfinished(self) -> int:
        """Return how many jobs have no committed end yet."""
