"""The parts of a ``ctx.gather``: the jobs that it enqueues, and a saved copy of how they ended."""

from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import fields
from gc import get_referents
from inspect import getgeneratorlocals, isgenerator
from itertools import count, islice
from sys import maxsize
from typing import Any, Final, cast

from msgspec import Struct

from backwave_django.core.bounds import MAX_GATHERED
from backwave_django.core.errors import InvalidOption
from backwave_django.core.lifecycle.checkpoints import Checkpoint, Mark
from backwave_django.core.lifecycle.job import NewJob
from backwave_django.core.lifecycle.states import Cause, JobState
from backwave_django.jobs.payload.codec import decode, encode
from backwave_django.jobs.ports import JobProgress, JobRecord
from backwave_django.jobs.runtime.checkpoints import Checkpoints

#: A character has up to four bytes, so a piece is no larger than an answer may be.
_PIECE_CHARS: Final = 256 * 1024


def new_jobs(calls: Iterable[Any]) -> list[NewJob]:
    """Build the unsaved jobs for the signatures in ``calls``. Raises ``InvalidOption``."""
    hint = "must be calls, such as (resize.s(pk) for pk in photo_ids)"
    try:
        found = iter(calls)
    except TypeError:
        raise InvalidOption("calls", type(calls).__name__, hint) from None
    listed = list(islice(found, MAX_GATHERED + 1))
    if len(listed) > MAX_GATHERED:
        hint = f"must be at most {MAX_GATHERED:,}: give each job several items"
        raise InvalidOption("calls", f"more than {MAX_GATHERED:,}", hint)
    for call in listed:
        if not hasattr(call, "new_step"):
            raise InvalidOption("calls", type(call).__name__, hint)
    return [call.new_step() for call in listed]


def skip_batch(calls: Iterable[Any]) -> dict[int, object]:
    """Consume any ``islice`` in a replayed gather's ``calls``, as the first attempt did.

    The next gather then starts at the right item. Returns the other iterators that ``calls`` reads
    from, by their ``id()``. They are not advanced.
    """
    unmoved = iterators_of(calls)
    for source in getgeneratorlocals(calls).values() if isgenerator(calls) else [calls]:
        if isinstance(source, islice):
            moved = iterators_of(source)
            unmoved = {key: each for key, each in unmoved.items() if key not in moved}
            deque(source, maxlen=0)
    return unmoved


def iterators_of(calls: object, depth: int = 3) -> dict[int, object]:
    """Return the iterators that a generator of calls would read from, by their ``id()``."""
    if not depth or not isinstance(calls, Iterator):
        return {}
    found: dict[int, object] = {id(calls): calls}
    held = getgeneratorlocals(calls).values() if isgenerator(calls) else get_referents(calls)
    for each in held:
        # ``zip`` and ``map`` hold their sources in a tuple.
        for source in each if type(each) is tuple else [each]:
            found |= iterators_of(source, depth - 1)
    return found


class EndedParts(Struct, frozen=True):
    """A snapshot of the jobs of a ``ctx.gather``, which operators may later requeue or delete."""

    name: str
    records: Sequence[JobRecord]

    def __iter__(self) -> Iterator[Checkpoint]:
        text = encode([_as_plain(each) for each in self.records], where=self.name, limit=maxsize)
        for number, start in enumerate(range(0, len(text), _PIECE_CHARS), start=1):
            yield Checkpoint(Mark.PARTS.key(self.name, number), text[start : start + _PIECE_CHARS])


def read_ended_parts(checkpoints: Checkpoints, name: str) -> list[JobRecord] | None:
    """Return the saved snapshot of a gather's jobs, or ``None`` until a later step is saved."""
    pieces = []
    for number in count(1):
        if (piece := checkpoints.take(Mark.PARTS.key(name, number))) is None:
            break
        pieces.append(piece.value)
    if not pieces:
        return None
    return [_as_record(each) for each in cast("list[dict[str, Any]]", decode("".join(pieces)))]


def _as_plain(record: JobRecord) -> dict[str, Any]:
    return {field.name: getattr(record, field.name) for field in fields(record)} | {
        "state": record.state.value,
        "cause": record.cause and record.cause.value,
        "progress": record.progress and list(record.progress),
    }


def _as_record(plain: dict[str, Any]) -> JobRecord:
    typed = {
        "state": JobState(plain["state"]),
        "cause": plain["cause"] and Cause(plain["cause"]),
        "progress": plain["progress"] and JobProgress(*plain["progress"]),
    }
    return JobRecord(**plain | typed)
