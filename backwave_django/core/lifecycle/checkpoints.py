"""The values that a job saves to continue later: its position, step results and waits.

In this module, every such saved value is a *checkpoint*, and its name shows its kind; see
``parse_checkpoint_name``. The *snapshot* of a gather records how its parts had ended.

The module has three parts: the names of checkpoints, the stored form of waits and what a requeue
deletes, and the rule by which saved progress resets a job's counts of failures.
"""

import json
import re
from collections.abc import Mapping, Sequence
from datetime import datetime
from enum import StrEnum
from hashlib import sha256
from itertools import count, takewhile
from sys import maxsize
from typing import Final, NamedTuple
from uuid import UUID

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from backwave_django.core.bounds import MAX_CHECKPOINT_NAME_CHARS

#: The name under which a position is saved. Remembered calls have names of their own.
POSITION_CHECKPOINT: Final = ""
#: The name under which an attempt saves the ``Wait`` that ends it.
WAITING_CHECKPOINT: Final = "ctx.waiting"
#: The name under which an attempt also saves all its waits, if it has several.
ALL_WAITS_CHECKPOINT: Final = "ctx.waiting for several"
#: The name under which a waiting attempt saves its progress data, with the name of its wait.
PROGRESS_CHECKPOINT: Final = "ctx.waiting with progress"
#: The same for the rest of its progress: ``done``, ``total`` and the message.
PROGRESS_COUNT_CHECKPOINT: Final = "ctx.waiting with progress count"
#: The name under which a waiting attempt saves the ``choices`` of its waits for events. The JSON
#: has the encoded values by the name of the event, and then by their labels.
CHOICES_CHECKPOINT: Final = "ctx.waiting with choices"
#: The name under which a waiting attempt lists the calls that it skipped, as in a ``finally``
#: block. If the job is cancelled, these calls never run.
SKIPPED_STEPS_CHECKPOINT: Final = "ctx.waiting holds back"
#: What warnings about such calls advise.
CLEANUP_ADVICE: Final = 'enqueue cleanup as a job with after=ctx.job_id and after_mode="on_any"'
#: The value of an event that did not come in time. No encoded value is empty.
EVENT_TIMED_OUT: Final = ""
#: The value of an exception that does not count any more.
CLEARED_EXCEPTION: Final = ""


class ValueKind(StrEnum):
    """A kind of checkpoint that is neither a wait nor a marker. Each value is a prefix of names."""

    #: The result of a remembered call, under the name that the job has chosen.
    RESULT = ""
    #: The position of a loop of ``ctx.chunks()``. ``POSITION_CHECKPOINT`` has this kind too.
    POSITION = "ctx.chunks "
    #: A piece of an input that is too large for a payload, or a note such as a ``handle_key``.
    INPUT = "backwave.input "
    #: ``WAITING_CHECKPOINT``, or another note of an attempt that has paused.
    WAITING = WAITING_CHECKPOINT
    #: The value of an event, or ``EVENT_TIMED_OUT``.
    EVENT = "ctx.event "

    @property
    def prefix(self) -> str:
        """What the names of such checkpoints begin with."""
        return self.value


class WaitKind(StrEnum):
    """The kind of thing that a job waits for. Each value is a prefix of checkpoint names."""

    SNOOZE = "ctx.snooze"
    EVENT = "ctx.wait_for"
    GATHER = "ctx.gather"

    @property
    def prefix(self) -> str:
        """What the names of such checkpoints begin with."""
        return f"{self} "

    def key(self, name: str) -> str:
        """Return the name of the checkpoint that stores this wait's end time or gathered jobs."""
        return f"{self} {name}"


def event_key(name: str) -> str:
    """Return the name of the checkpoint that stores an event's value, or ``EVENT_TIMED_OUT``."""
    return ValueKind.EVENT + name


def input_key(number: int, *, label: str = "") -> str:
    """Return the name of the checkpoint that stores a piece of an input."""
    return f"{ValueKind.INPUT}{label}{number:05}"


def is_piece_of_arguments(name: str) -> bool:
    """Return whether a checkpoint is an input without a label, which holds a job's arguments."""
    kind, subject = parse_checkpoint_name(name)
    return kind is ValueKind.INPUT and subject.isdigit()


def handle_key(job_id: object) -> str:
    """Return the name of the checkpoint that keeps a job from the purge, for a saved handle."""
    return f"{ValueKind.INPUT}handle {job_id}"


def is_handle_key(name: str) -> bool:
    """Return whether a checkpoint has a ``handle_key``. Its value is then a bare ID, not JSON."""
    return name.startswith(handle_key(""))


class ReplayMarker(StrEnum):
    """A kind of checkpoint that a replay of the job needs, besides the results of its steps.

    A marker records what an attempt has observed, so that a replay takes the same path. It is saved
    with the next step. If the attempt ends before that, the next one may observe something else.
    """

    #: The exception of a remembered call, or ``CLEARED_EXCEPTION`` if the call is to be made again.
    RAISED = "ctx.raised"
    #: A piece of the string that says how gathered jobs had ended.
    PARTS = "ctx.parts"
    #: A wait of an async job ended at this point in the order of its steps.
    OVER = "ctx.over"
    #: A loop of ``ctx.chunks()`` has given all its rows.
    FINISHED = "ctx.finished"
    #: The name of the remembered call that a loop without a name ran in.
    WITHIN = "ctx.within"

    @property
    def prefix(self) -> str:
        """What the names of such checkpoints begin with."""
        return f"{self} "

    def key(self, name: str, number: int = 1) -> str:
        """Return the checkpoint name of the ``number``-th such marker on step ``name``."""
        key = f"{self} {number} {name}"
        if len(key) <= MAX_CHECKPOINT_NAME_CHARS:
            return key
        # The name is too long for its column. A hash in place of its end keeps it unique.
        digest = sha256(key.encode()).hexdigest()[:16]
        return key[: MAX_CHECKPOINT_NAME_CHARS - len(digest)] + digest


type CheckpointKind = ValueKind | WaitKind | ReplayMarker

_KIND_BY_PREFIX: Final[Mapping[str, CheckpointKind]] = {
    kind.prefix: kind for kinds in (ValueKind, WaitKind, ReplayMarker) for kind in kinds
}
# The empty prefix of a result must come last, because it matches any name.
_PREFIX_PATTERN: Final = re.compile("|".join(map(re.escape, sorted(_KIND_BY_PREFIX, reverse=True))))


class CheckpointName(NamedTuple):
    """What a checkpoint holds, and the name of the step, wait, event or loop that it is for."""

    kind: CheckpointKind
    subject: str


def parse_checkpoint_name(name: str) -> CheckpointName:
    """Take a stored name apart. The subject of a marker with a very long name is cut short."""
    if name == POSITION_CHECKPOINT:
        return CheckpointName(ValueKind.POSITION, "")
    prefix = _PREFIX_PATTERN.match(name)
    assert prefix is not None, "the prefix of a result is empty"
    kind, subject = _KIND_BY_PREFIX[prefix[0]], name[prefix.end() :]
    if isinstance(kind, ReplayMarker):
        _number, _space, subject = subject.partition(" ")
    return CheckpointName(kind, subject)


def checkpoint_kind(name: str) -> CheckpointKind:
    """Return what the checkpoint of this name holds."""
    return parse_checkpoint_name(name).kind


class Wait(Struct, frozen=True):
    """A sleep, event or gather for which a job has paused. A gather has no end time.

    If the job gathers and has other waits too, ``part`` is the gathered job whose end wakes it.
    """

    kind: WaitKind
    name: str
    until: datetime | None = None
    part: UUID | None = None

    def encode(self) -> str:
        """Return the wait as the JSON string that the job's ``WAITING_CHECKPOINT`` stores."""
        return json.dumps([self.kind, self.name, self.until and self.until.isoformat()])

    @classmethod
    def decode(cls, text: str) -> Wait | None:
        """Return the wait that ``encode`` wrote, or ``None`` for any other string."""
        try:
            kind, name, until = json.loads(text)
            return cls(WaitKind(kind), str(name), until and datetime.fromisoformat(until))
        except ValueError, TypeError:
            return None


def encode_waits(waits: Sequence[Wait]) -> dict[str, str]:
    """Return the checkpoints, by name, that say what a job waits for."""
    # Releases that know only one wait read this row, and should wake the job for an event.
    primary_wait = min(waits, key=lambda wait: wait.kind is not WaitKind.EVENT)
    if len(waits) == 1:
        return {WAITING_CHECKPOINT: primary_wait.encode()}
    return {
        WAITING_CHECKPOINT: primary_wait.encode(),
        ALL_WAITS_CHECKPOINT: msgspec.json.encode(waits).decode(),
    }


def decode_waits(values: Mapping[str, str]) -> tuple[Wait, ...]:
    """Return the waits stored in one run's checkpoints, or none if these are damaged."""
    if ALL_WAITS_CHECKPOINT not in values:
        return tuple(filter(None, [Wait.decode(values.get(WAITING_CHECKPOINT, ""))]))
    try:
        return msgspec.json.decode(values[ALL_WAITS_CHECKPOINT], type=tuple[Wait, ...])
    except msgspec.DecodeError:
        return ()


def waits_only_for_gather(waits: Sequence[Wait]) -> bool:
    """Return whether a job waits for one ``ctx.gather()`` only, which makes it ``awaiting``."""
    return [wait.kind for wait in waits] == [WaitKind.GATHER]


def checkpoint_names_for_step(name: str) -> list[str]:
    """Return the names that the first checkpoint of the step ``name`` can have."""
    return [name, ReplayMarker.RAISED.key(name), *(kind.key(name) for kind in WaitKind)]


def checkpoints_to_delete_from_step(
    name: str, saved: Sequence[StoredCheckpoint]
) -> tuple[int, list[str]]:
    """Return which checkpoints a requeue from step ``name`` deletes: from an ID on, and by name.

    The ID is usually that of the step's first checkpoint. The names cover what must go whatever its
    ID: the notes on what the job is waiting for, the step's event and its end, and the waits for
    events that began with the step or later.

    If the step is a wait that timed out, the ID is that of the timeout. Calls, sleeps and gathers
    that began during the wait stay, because they do not depend on that timeout.
    """
    # Rows with ``run`` 0 come from outside the job, such as events that were sent to it.
    id_by_name = {row.name: row.id for row in saved if row.run}
    first_id = min(id_by_name.get(key, maxsize) for key in checkpoint_names_for_step(name))
    names = [
        key
        for key, checkpoint_id in id_by_name.items()
        if checkpoint_id >= first_id and checkpoint_kind(key) is WaitKind.EVENT
    ]
    names += [
        WAITING_CHECKPOINT,
        ALL_WAITS_CHECKPOINT,
        event_key(name),
        ReplayMarker.OVER.key(name),
    ]
    # ``id_by_name`` has an event only if the job itself has saved it, which marks a timeout.
    return max(first_id, id_by_name.get(event_key(name), first_id)), names


def find_unused_gather_snapshots(kept: Sequence[StoredCheckpoint]) -> dict[str, list[str]]:
    """Return the names of the snapshots that no step or position in ``kept`` has followed.

    A snapshot is saved just before the next step, and is only needed while that step stays. The
    keys of the result are the checkpoint names of the gathers. After a requeue from a step, the
    store deletes these snapshots, so that the job sees the parts that an operator has repaired.
    """
    by_name = {row.name: row for row in kept}
    bookkeeping = {ValueKind.WAITING, ValueKind.INPUT, ReplayMarker.PARTS, ReplayMarker.OVER}
    steps = [row for row in kept if row.run and checkpoint_kind(row.name) not in bookkeeping]
    last_step_id = max((row.id for row in steps), default=0)
    # A position is overwritten, so its ID does not say when it was saved.
    overwrites = [(row.run, row.saved_at) for row in steps if row.saves > 1]
    unused = {}
    for gather in by_name:
        kind, subject = parse_checkpoint_name(gather)
        if kind is not WaitKind.GATHER:
            continue
        # A snapshot is stored in pieces, which are numbered from 1.
        keys = (ReplayMarker.PARTS.key(subject, number) for number in count(1))
        names = list(takewhile(lambda key: key in by_name, keys))
        # The snapshot is unused if it is newer than every step and every overwritten position.
        if (
            names
            and (first := by_name[names[0]]).id > last_step_id
            and all(each < (first.run, first.saved_at) for each in overwrites)
        ):
            unused[gather] = names
    return unused


def requeue_start_audit_fields(*, from_beginning: bool, from_step: str | None) -> dict[str, object]:
    """Return the audit log's fields for the point at which a requeued job starts."""
    if from_beginning:
        return {"from_beginning": True}
    return {} if from_step is None else {"from_step": from_step}


def requeue_from_step_problem(name: str, saved: Sequence[StoredCheckpoint]) -> str | None:
    """Return why a job with these checkpoints cannot restart at step ``name``, or ``None``."""
    step = next(
        (row for row in saved if row.run and row.name in checkpoint_names_for_step(name)), None
    )
    if step is None:
        return f"the job has saved no step {name!r}"
    # A position is overwritten in place, and keeps its ID. If it was first saved before the step
    # and again after it, the position that the step started from is gone.
    for row in saved:
        is_later = (row.run, row.saved_at) > (step.run, step.saved_at)
        if row.name == POSITION_CHECKPOINT and row.id < step.id and is_later:
            return f"the job's position has moved on since {name!r}: start from the beginning"
    return None


def decode_wait_deadline(text: str) -> datetime | None:
    """Decode the end time that a snooze or a wait for an event has saved.

    Return ``None`` if the stored value is corrupt.
    """
    try:
        return datetime.fromisoformat(json.loads(text))
    except ValueError, TypeError:
        return None


def encode_wait_deadline(until: datetime) -> str:
    """Return the end time of a wait as it is stored."""
    return json.dumps(until.isoformat())


def choose_wait_to_end(waits: Sequence[Wait], name: str | None) -> Wait | str:
    """Return the sleep or event wait that an operator wants to end, or an error message."""
    timed_waits = {wait.name: wait for wait in waits if wait.kind is not WaitKind.GATHER}
    if not timed_waits:
        return "the job is not sleeping or waiting for an event"
    if name is None and len(timed_waits) == 1:
        (name,) = timed_waits
    return (
        timed_waits.get(name or "") or f"name one of its waits: {', '.join(map(repr, timed_waits))}"
    )


class StoredCheckpoint(NamedTuple):
    """A checkpoint as it is stored. Of two checkpoints, the one saved first has the lower ``id``.

    ``size`` is the length of the value. A list of all checkpoints leaves ``value`` empty.
    ``run`` is 0 for a value from outside the job, such as an event.
    """

    id: int
    name: str
    value: str
    size: int
    version: int
    saves: int
    run: int
    saved_at: datetime

    @property
    def is_from_outside(self) -> bool:
        """Whether no attempt has saved it, as with an event or an oversized argument."""
        return self.run == 0

    @property
    def is_from_enqueue(self) -> bool:
        """Whether the job began with it, as with an oversized argument or an observer's handle."""
        name = self.name
        return self.is_from_outside and (is_piece_of_arguments(name) or is_handle_key(name))

    def __repr__(self) -> str:
        return f"{type(self).__name__}(name={self.name!r}, saves={self.saves})"


class Checkpoint(NamedTuple):
    """A value that a job saves under a name, so that later attempts can read it.

    ``value`` is encoded like a payload, by ``version`` of the job type. ``saves`` counts how often
    the value was written. ``repr()`` omits the value, which may hold secrets.
    """

    name: str
    value: str
    version: int = 1
    saves: int = 0

    def __repr__(self) -> str:
        return f"{type(self).__name__}(name={self.name!r}, saves={self.saves})"


class FailureCounts(NamedTuple):
    """A job's counts of used attempts, and of lost, crashed and interrupted ones in a row."""

    spent: int = 0
    lost: int = 0
    crashed: int = 0
    interrupted: int = 0
    blamed: int = 0
    #: Whether the running attempt has reset them by saving progress. This is not stored.
    has_progressed: bool = False

    def reset_after_progress(self) -> FailureCounts:
        """Return the failure counts after the job has saved progress.

        They are reset to zero, except that one earlier loss still counts.
        """
        return FailureCounts(lost=min(self.lost, 1), has_progressed=True)


class FailureCountTracker(Struct, frozen=True):
    """Tracks whether a running attempt has made progress, which resets the job's failure counts.

    ``before`` has these counts as they were at its start. An attempt has made progress if a
    saved value has changed since it began. So a job function that ignores its saved position, and
    saves the same one in each attempt, still runs out of attempts.
    """

    before: FailureCounts
    changed: frozenset[str] = frozenset()

    def after_checkpoint(self, name: str, *, differs: bool) -> FailureCountTracker:
        """Return the updated tracker after the checkpoint ``name`` was saved.

        ``differs`` is true if its value has changed since the attempt began. Only that counts as
        progress.
        """
        names = {name}
        return replace(self, changed=self.changed | names if differs else self.changed - names)

    def counts_to_store(self, written: FailureCountTracker) -> FailureCounts | None:
        """Return the failure counts to store, given the tracker that was last ``written``.

        The first changed value resets the counts. If the job then saves the old values again, it
        has made no progress after all, and gets the counts from ``before`` back. The result is
        ``None`` if the stored counts are still right.
        """
        if bool(self.changed) == bool(written.changed):
            return None
        return self.before.reset_after_progress() if self.changed else self.before
