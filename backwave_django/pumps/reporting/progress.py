"""The progress and the last log lines of running attempts, until their pump stores them."""

from collections.abc import Iterable, Sequence
from typing import Final
from uuid import UUID

from backwave_django.core.bounds import MAX_PROGRESS_MESSAGE_CHARS
from backwave_django.core.lifecycle.leases import Progress
from backwave_django.core.lifecycle.outcomes import Outcome
from backwave_django.core.strings import make_storable

#: A heartbeat takes the progress and the log lines of this many attempts.
#: The others wait for the next one.
MAX_ATTEMPTS_PER_HEARTBEAT: Final = 100
#: The columns hold no more, and a number that they refuse would fail the whole heartbeat.
_MAX_BIGINT: Final = 2**63 - 1


class ProgressBuffer:
    """Buffers the latest progress of each running job until the pump takes it.

    This class is thread-safe without a lock. Each change is a single operation on a dict, and loops
    run over a copy of the keys.
    """

    def __init__(self) -> None:
        self._unsaved_progress: dict[UUID, Progress] = {}
        self._unsaved_logs: dict[UUID, Sequence[str]] = {}
        #: The last progress of each attempt, until its outcome is recorded.
        self._latest_progress: dict[UUID, Progress] = {}

    def set_progress(
        self, lease_id: UUID, done: int, total: int | None, message: str, *, data: str | None
    ) -> Progress:
        """Set and return an attempt's current progress, which the next heartbeat stores."""
        progress = Progress(
            lease_id=lease_id,
            done=_clamp_to_bigint(done),
            total=None if total is None else _clamp_to_bigint(total),
            message=make_storable(str(message))[:MAX_PROGRESS_MESSAGE_CHARS],
            data=data,
        )
        self._latest_progress[lease_id] = self._unsaved_progress[lease_id] = progress
        return progress

    def take(self) -> tuple[Progress, ...]:
        """Return the progress reported since the last call."""
        taken = (
            self._unsaved_progress.pop(lease_id, None)
            for lease_id in tuple(self._unsaved_progress)[:MAX_ATTEMPTS_PER_HEARTBEAT]
        )
        return tuple(progress for progress in taken if progress is not None)

    def put_back(self, updates: Sequence[Progress], logs: Sequence[tuple[UUID, str]]) -> None:
        """Restore progress and logs that a heartbeat did not store.

        Newer values of the same attempt take precedence.
        """
        for progress in updates:
            self._unsaved_progress.setdefault(progress.lease_id, progress)
        for lease_id, lines in logs:
            self._unsaved_logs.setdefault(lease_id, [lines])

    def last(self, lease_id: UUID) -> Progress | None:
        """Return the last progress of an attempt, also after its end."""
        return self._latest_progress.get(lease_id)

    def attach_progress(self, outcomes: Sequence[Outcome]) -> Sequence[Outcome]:
        """Return the outcomes, each with the last progress of its attempt."""
        if not self._latest_progress:
            return outcomes
        attached = []
        for outcome in outcomes:
            if progress := self.last(outcome.lease_id):
                attached.append(outcome._replace(progress=progress.encode()))
            else:
                attached.append(outcome)
        return attached

    def keep_only(self, leases: Iterable[UUID]) -> None:
        """Drop the last progress of all attempts except those of ``leases``."""
        for lease_id in set(self._latest_progress).difference(leases):
            self._latest_progress.pop(lease_id, None)

    def set_log_lines(self, lease_id: UUID, lines: Sequence[str]) -> None:
        """Set an attempt's latest log lines, which the next heartbeat stores."""
        self._unsaved_logs[lease_id] = lines

    def take_logs(self) -> tuple[tuple[UUID, str], ...]:
        """Return the latest log lines of the attempts that logged since the last call.

        Each item is a lease ID and the attempt's lines, joined into one string.
        """
        taken = (
            (pending_id, self._unsaved_logs.pop(pending_id, ()))
            for pending_id in tuple(self._unsaved_logs)[:MAX_ATTEMPTS_PER_HEARTBEAT]
        )
        return tuple((lease_id, "\n".join(lines)) for lease_id, lines in taken if lines)

    def forget(self, lease_id: UUID) -> None:
        """Drop the progress and log lines that an ended job left for the next heartbeat."""
        if self._unsaved_progress:
            self._unsaved_progress.pop(lease_id, None)
        if self._unsaved_logs:
            self._unsaved_logs.pop(lease_id, None)


def _clamp_to_bigint(number: int) -> int:
    return max(-_MAX_BIGINT, min(int(number), _MAX_BIGINT))
