"""The progress and the last log lines of running attempts, until their pump stores them."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Final
from uuid import UUID

from backwave_django.core.lifecycle.leases import Progress
from backwave_django.core.lifecycle.outcomes import Outcome
from backwave_django.core.texts import make_storable

if TYPE_CHECKING:
    from backwave_django.store.report.celery_values import Success

MAX_MESSAGE_CHARS: Final = 200
#: A heartbeat takes the progress and the log lines of this many attempts.
#: The others wait for the next one.
MAX_LOGS: Final = 100
#: The columns hold no more, and a number that they refuse would fail the whole heartbeat.
_LARGEST: Final = 2**63 - 1


class ProgressBoard:
    """The latest progress of each running job, until the pump takes it. Safe from any thread."""

    def __init__(self, *, takes_results: bool = False) -> None:
        #: The results of Celery's tasks, which the pump stores before its next report.
        self.results: list[Success] | None = [] if takes_results else None
        self._notes: dict[UUID, Progress] = {}
        self._logs: dict[UUID, Sequence[str]] = {}
        #: The last progress of each attempt, until its outcome is recorded.
        self._last: dict[UUID, Progress] = {}

    def note(self, lease_id: UUID, done: int, total: int | None, message: str) -> None:
        """Set an attempt's current progress, which the next heartbeat stores."""
        self._last[lease_id] = self._notes[lease_id] = Progress(
            lease_id=lease_id,
            done=_storable(done),
            total=None if total is None else _storable(total),
            message=make_storable(str(message))[:MAX_MESSAGE_CHARS],
        )

    def take(self) -> tuple[Progress, ...]:
        """Return the progress reported since the last call."""
        taken = (self._notes.pop(each, None) for each in tuple(self._notes)[:MAX_LOGS])
        return tuple(note for note in taken if note is not None)

    def put_back(self, notes: Sequence[Progress], logs: Sequence[tuple[UUID, str]]) -> None:
        """Restore progress and logs that a heartbeat did not store, unless newer ones exist."""
        for note in notes:
            self._notes.setdefault(note.lease_id, note)
        for lease_id, lines in logs:
            self._logs.setdefault(lease_id, [lines])

    def last(self, lease_id: UUID) -> Progress | None:
        """Return the last progress of an attempt, also after its end."""
        return self._last.get(lease_id)

    def attach(self, outcomes: Sequence[Outcome]) -> Sequence[Outcome]:
        """Return the outcomes, each with the last progress of its attempt."""
        if not self._last:
            return outcomes
        return [
            each._replace(progress=note.encode()) if (note := self.last(each.lease_id)) else each
            for each in outcomes
        ]

    def keep_only(self, leases: Iterable[UUID]) -> None:
        """Drop the last progress of all attempts except those of ``leases``."""
        for lease_id in set(self._last).difference(leases):
            self._last.pop(lease_id, None)

    def note_lines(self, lease_id: UUID, lines: Sequence[str]) -> None:
        """Set an attempt's latest log lines, which the next heartbeat stores."""
        self._logs[lease_id] = lines

    def take_logs(self) -> tuple[tuple[UUID, str], ...]:
        """Return the lease ID and latest log text of attempts that logged since the last call."""
        taken = ((each, self._logs.pop(each, ())) for each in tuple(self._logs)[:MAX_LOGS])
        return tuple((lease_id, "\n".join(lines)) for lease_id, lines in taken if lines)

    def forget(self, lease_id: UUID) -> None:
        """Drop the progress and log lines that an ended job left for the next heartbeat."""
        if self._notes:
            self._notes.pop(lease_id, None)
        if self._logs:
            self._logs.pop(lease_id, None)


def _storable(number: int) -> int:
    return max(-_LARGEST, min(int(number), _LARGEST))
