"""The parts of a ``ctx.gather``.

This module builds these jobs, and saves a snapshot of how they ended. In each replay, the snapshot
gives the gathering function the same results again.

A replay enqueues no parts, so it does not read the gather's ``calls``. That matters if several
gathers share an iterator, which ``consume_islices_on_replay`` and ``find_source_iterators`` handle.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import cache, partial
from gc import get_referents
from inspect import getgeneratorlocals, isgenerator
from itertools import count, islice
from sys import maxsize
from typing import Any, Final, Self
from uuid import UUID

from msgspec import DecodeError, Raw, Struct, field
from msgspec.json import Decoder, Encoder

from backwave_django.core.bounds import MAX_GATHERED_JOBS
from backwave_django.core.errors import InvalidOption, UndecodablePayload
from backwave_django.core.lifecycle.checkpoints import Checkpoint, ReplayMarker
from backwave_django.core.lifecycle.job import NewJob
from backwave_django.core.lifecycle.states import Cause, JobState
from backwave_django.core.limits.kept import list_requested_slots
from backwave_django.jobs.payload.codec import encode
from backwave_django.jobs.payload.extended_types import IntWithMetadata
from backwave_django.jobs.records import JobProgress, JobRecord, build_progress, get_stored_data
from backwave_django.jobs.runtime.checkpoints import AttemptCheckpoints
from backwave_django.jobs.runtime.saved_codec import decode_checkpoint_value

#: A character has up to four bytes, so a piece is no larger than a step's result may be.
_MAX_SNAPSHOT_PIECE_CHARS: Final = 256 * 1024


def build_gather_jobs(calls: Iterable[Any]) -> list[NewJob]:
    """Build the unsaved jobs for the signatures in ``calls``. Raises ``InvalidOption``."""
    hint = "must be calls, such as (resize.s(pk) for pk in photo_ids)"
    try:
        iterator = iter(calls)
    except TypeError:
        raise InvalidOption("calls", type(calls).__name__, hint) from None
    signatures = list(islice(iterator, MAX_GATHERED_JOBS + 1))
    if len(signatures) > MAX_GATHERED_JOBS:
        hint = f"must be at most {MAX_GATHERED_JOBS:,}: give each job several items"
        raise InvalidOption("calls", f"more than {MAX_GATHERED_JOBS:,}", hint)
    for call in signatures:
        if not hasattr(call, "new_step"):
            raise InvalidOption("calls", type(call).__name__, hint)
    return [call.new_step() for call in signatures]


def refuse_parts_that_need_kept_keys(
    parts: Sequence[NewJob], find_kept_keys: Callable[[], Mapping[str, str]]
) -> None:
    """Raise ``InvalidOption`` if a part needs a limit's slot that a job waiting for it keeps.

    Under ``Limit(until="finished")``, a job keeps its slot while it waits for its parts. If a part
    needs the same key, waiting jobs can fill all slots. This raises even while slots are free,
    because otherwise the job would pass its tests, and deadlock under load.
    """
    needed = {key: part.wire_name for part in parts for key in list_requested_slots(part.limit_key)}
    if not needed:
        return
    for key, keeper in find_kept_keys().items():
        if key in needed:
            hint = (
                f"needs a slot of the limit key {key!r}, but {keeper} keeps one while it waits "
                "for this part, so they could deadlock: give the part another limit key, or none"
            )
            raise InvalidOption("calls", needed[key], hint)


def consume_islices_on_replay(calls: Iterable[Any]) -> dict[int, object]:
    """Consume any ``islice`` in a replayed gather's ``calls``, as the first attempt did.

    A job may gather ``(send.s(row) for row in islice(rows, 100))`` in a loop. Consuming the slice
    advances ``rows``, so that the next gather starts at the right item.

    Returns the other iterators that ``calls`` reads from, by their ``id()``. They are not advanced,
    so the caller refuses a later gather that reads from one of them.
    """
    unconsumed = find_source_iterators(calls)
    # A generator keeps the iterator that it loops over among its local variables.
    for source in getgeneratorlocals(calls).values() if isgenerator(calls) else [calls]:
        if isinstance(source, islice):
            consumed = find_source_iterators(source)
            unconsumed = {
                key: iterator for key, iterator in unconsumed.items() if key not in consumed
            }
            # This exhausts the iterator without keeping its items.
            deque(source, maxlen=0)
    return unconsumed


def find_source_iterators(calls: object, depth: int = 3) -> dict[int, object]:
    """Return the iterators that a generator of calls would read from.

    This looks inside ``calls`` without advancing it, to a ``depth`` of that many nested iterators.
    The result includes ``calls`` itself, and its keys are the ``id()`` values.
    """
    if not depth or not isinstance(calls, Iterator):
        return {}
    iterators: dict[int, object] = {id(calls): calls}
    variables = getgeneratorlocals(calls).values() if isgenerator(calls) else ()
    # Only the garbage collector can tell what a built-in iterator, such as ``islice``, reads.
    for referent in (*variables, *get_referents(calls)):
        # ``zip`` and ``map`` hold their sources in a tuple.
        for source in referent if type(referent) is tuple else [referent]:
            iterators |= find_source_iterators(source, depth - 1)
    return iterators


class GatherSnapshot(Struct, frozen=True):
    """A snapshot of the jobs of a ``ctx.gather``.

    It is needed because operators may later requeue or delete these jobs.
    """

    name: str
    records: Sequence[JobRecord]

    def __iter__(self) -> Iterator[Checkpoint]:
        """Yield the snapshot's JSON in numbered pieces, each as a checkpoint to save."""
        write_value = partial(_encode_value, where=self.name)
        parts = [_StoredPart.from_record(record, write_value) for record in self.records]
        text = _SNAPSHOT_ENCODER.encode(parts).decode()
        for number, start in enumerate(range(0, len(text), _MAX_SNAPSHOT_PIECE_CHARS), start=1):
            yield Checkpoint(
                ReplayMarker.PARTS.key(self.name, number),
                text[start : start + _MAX_SNAPSHOT_PIECE_CHARS],
            )


def read_gather_snapshot(checkpoints: AttemptCheckpoints, name: str) -> list[JobRecord] | None:
    """Return the saved snapshot of a gather's jobs.

    Returns ``None`` until a later step has been saved.
    """
    pieces = []
    for number in count(1):
        if (piece := checkpoints.take(ReplayMarker.PARTS.key(name, number))) is None:
            break
        pieces.append(piece.value)
    if not pieces:
        return None
    try:
        parts = _SNAPSHOT_DECODER.decode("".join(pieces))
    except DecodeError as error:
        raise UndecodablePayload(f"not the snapshot of a gather: {error}") from error
    # Many parts have the same times, so each distinct one is decoded once.
    read_time = cache(_decode_value)
    return [part.to_record(read_time) for part in parts]


class _StoredId(Struct, gc=False):
    """A UUID in the form in which the general codec stores it."""

    value: UUID = field(name="$uuid")


class _StoredPart(Struct, gc=False):
    """A part in a snapshot. It has finished, so it lacks the ``waiting_for`` of a record.

    A snapshot has thousands of parts, and each replay reads all earlier snapshots. So this leaves
    only the rare or repeated values to the general codec, which is slower.
    """

    id: _StoredId
    wire_name: str
    queue: str
    state: JobState
    cause: Cause | None
    priority: int
    run: int
    spent: int
    due_at: Raw
    deadline: Raw
    created_at: Raw
    terminal_at: Raw
    tags: Raw
    output: str | None
    progress: Raw

    @classmethod
    def from_record(cls, record: JobRecord, write_value: Callable[[object], Raw]) -> Self:
        return cls(
            id=_StoredId(record.id),
            wire_name=record.wire_name,
            queue=record.queue,
            state=record.state,
            cause=record.cause,
            priority=record.priority,
            run=record.run,
            spent=record.spent,
            due_at=write_value(record.due_at),
            deadline=write_value(record.deadline),
            created_at=write_value(record.created_at),
            terminal_at=write_value(record.terminal_at),
            tags=write_value(record.tags),
            output=record.output,
            progress=write_value(record.progress and _progress_to_list(record.progress)),
        )

    def to_record(self, read_time: Callable[[bytes], Any]) -> JobRecord:
        tags = bytes(self.tags)
        progress = None
        if (stored := bytes(self.progress)) != b"null":
            progress = _list_to_progress(_decode_value(stored), self.wire_name)
        return JobRecord(
            id=self.id.value,
            wire_name=self.wire_name,
            queue=self.queue,
            state=self.state,
            cause=self.cause,
            priority=self.priority,
            run=self.run,
            spent=self.spent,
            due_at=read_time(bytes(self.due_at)),
            deadline=read_time(bytes(self.deadline)),
            created_at=read_time(bytes(self.created_at)),
            terminal_at=read_time(bytes(self.terminal_at)),
            tags={} if tags == b"{}" else _decode_value(tags),
            output=self.output,
            progress=progress,
        )


_SNAPSHOT_DECODER: Final = Decoder(list[_StoredPart])
_SNAPSHOT_ENCODER: Final = Encoder()


def _encode_value(value: object, *, where: str) -> Raw:
    return Raw(encode(value, where=where, limit=maxsize))


def _decode_value(text: bytes) -> Any:
    return decode_checkpoint_value(text.decode())


def _progress_to_list(progress: JobProgress) -> list[object]:
    """Return ``[done, total, message]``. The stored format attaches any data to ``done``."""
    done, total, message = progress
    data = get_stored_data(progress)
    return [done if data is None else IntWithMetadata(done, {"data": data}), total, message]


def _list_to_progress(items: list[Any], wire_name: str) -> JobProgress:
    done, total, message = items
    data = done.note["data"] if isinstance(done, IntWithMetadata) else None
    return build_progress(int(done), total, message, data, wire_name=wire_name)
