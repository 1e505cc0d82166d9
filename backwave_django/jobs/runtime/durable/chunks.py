"""``ctx.chunks()``: rows in chunks, each of which is committed with the position after it.

A loop gives each row once, across attempts, or it is refused before its first chunk. So each loop
has a position of its own, and each position has a digest that tells whether it belongs to the rows
that a later attempt passes. A loop that has finished before a later step gives no more rows, even
if its source has new ones.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Iterator, Sized
from contextlib import AbstractContextManager
from datetime import date, time, timedelta
from decimal import Decimal
from functools import cache
from itertools import islice
from pathlib import PurePath
from typing import Any, Final, TypeAlias
from uuid import UUID
from zlib import crc32

from django.db.models import Model, QuerySet
from django.db.models.expressions import Col
from django.db.models.lookups import Exact, IsNull
from django.db.models.query import ModelIterable
from django.db.models.sql.where import WhereNode

from backwave_django.core.bounds import MAX_ANSWER_NAME_CHARS
from backwave_django.core.errors import InvalidOption, UsageError
from backwave_django.core.lifecycle.checkpoints import (
    LOOP_PREFIX,
    POSITION,
    Checkpoint,
    Mark,
    keys_of_step,
)
from backwave_django.core.texts import is_storable
from backwave_django.jobs.payload.codec import decode, encode
from backwave_django.jobs.payload.extended_types import NotedInt
from backwave_django.jobs.runtime.calls import running_call
from backwave_django.jobs.runtime.checkpoints import DIGEST, Checkpoints
from backwave_django.jobs.runtime.durable.fingerprints import Fingerprint
from backwave_django.logs import warn_in_job as warn

#: Chunks, each with the position after it.
_Pages: TypeAlias = "Iterator[tuple[list[Any], dict[str, Any]]]"
#: Takes the number of finished rows, and a function for their total, which may cost a query.
_Report: TypeAlias = "Callable[[int, Callable[[], int | None]], None]"

#: The keys of positions: how many rows were read, or the primary key of the last one.
_ROWS: Final = "rows"
_AFTER: Final = "after"
_NAMED: Final = f"{LOOP_PREFIX}name="
_MAX_NAME_CHARS: Final = MAX_ANSWER_NAME_CHARS - len(_NAMED)
#: Values whose text is the same in each process.
_PLAIN: Final = (str, bytes, int, float, Decimal, date, time, timedelta, UUID, PurePath)
_OTHER_ROWS: Final = (
    "chunks() got other rows than in the attempt that saved its position: pass the same rows in "
    "the same order, give each loop a name=, or requeue the job from the beginning; "
    "if finished rows leave a filter, pass the queryset itself"
)


class ChunkLoops:
    """The ``ctx.chunks()`` loops of one attempt. Loops without a name are numbered in order."""

    def __init__(self, checkpoints: Checkpoints) -> None:
        self._checkpoints = checkpoints
        self._names: set[str] = set()
        self._unnamed = 0

    def begin(
        self, rows: Iterable[Any], size: int, *, name: str | None, report: _Report
    ) -> Iterator[AbstractContextManager[list[Any]]]:
        """Start a ``ctx.chunks`` loop: return a context manager for each chunk not yet saved."""
        if type(size) is not int or size < 1:
            raise InvalidOption("size", size, "must be a whole number, 1 or more")
        saved_as = self._next_unnamed() if name is None else self._checked_name(name)
        position, digest = self._checkpoints.position_and_digest(saved_as)
        saved = self._checkpoints.saved.rows
        is_finished = Mark.FINISHED.key(saved_as) in saved
        # The source only tells several loops without names apart, and it may have changed since.
        is_known = name is not None or f"{LOOP_PREFIX}2" not in saved
        if isinstance(rows, QuerySet):
            ordered, after = _order_by_key(rows), _read_position(position, _AFTER)
            source = _digest_queryset(rows)
            if name is None and digest not in {None, source}:
                raise UsageError(_OTHER_ROWS)
            given = 0 if after is None else getattr(digest, "note", {}).get(_ROWS)
            pages = _read_by_key(ordered, size, after=after, digest=source, given=given)
            done, left = given or 0, ordered if after is None else ordered.filter(pk__gt=after)
            total: Callable[[], int | None] = cache(lambda: done + left.count())
        elif is_finished and is_known:
            done = position.get(_ROWS, 0) if isinstance(position, dict) else 0
            pages, total = iter(()), lambda: done
        else:
            done = _read_position(position, _ROWS) or 0
            if isinstance(rows, set | frozenset):
                rows = _sort(rows, is_unchecked=bool(done) and digest is None)
            pages = _closing(rows, _read_counted(rows, size, done=done, saved_digest=digest))
            total = cache(lambda: len(rows) if isinstance(rows, Sized) else None)
            if is_finished:
                next(pages, None)  # This compares the source with the digest.
        if is_finished:
            report(done, lambda: done)
            return iter(())
        return self._blocks(_reporting(pages, report, done=done, total=total), name=saved_as)

    def _next_unnamed(self) -> str:
        """Return the position key of the next unnamed loop, past loops that this replay skips."""
        checkpoints, call = self._checkpoints, running_call.get()
        while True:
            self._unnamed += 1
            name = POSITION if self._unnamed == 1 else f"{LOOP_PREFIX}{self._unnamed}"
            within = checkpoints.take(key := Mark.WITHIN.key(name))
            if within is None:
                if call is not None:
                    checkpoints.mark([Checkpoint(key, encode(call, where="name"))])
                return name
            owner = str(decode(within.value))
            if owner == call or checkpoints.saved.rows.keys().isdisjoint(keys_of_step(owner)):
                return name

    def _checked_name(self, name: object) -> str:
        if type(name) is not str or not 0 < len(name) <= _MAX_NAME_CHARS or not is_storable(name):
            hint = f"must be a text of 1 to {_MAX_NAME_CHARS} characters"
            raise InvalidOption("name", name, hint)
        if name in self._names:
            hint = "was used before in this attempt; give each loop a name of its own"
            raise InvalidOption("name", name, hint)
        self._names.add(name)
        return f"{_NAMED}{name}"

    def _blocks(self, pages: _Pages, *, name: str) -> Iterator[AbstractContextManager[list[Any]]]:
        checkpoints = self._checkpoints
        with checkpoints.refusing_misuse():
            if checkpoints.in_loop:
                # A later attempt skips saved outer chunks, with their unfinished inner loop.
                text = "loops of chunks() cannot be nested: make the outer one a plain loop"
                raise UsageError(text)
            had_left, checkpoints.has_left_loop = checkpoints.has_left_loop, True
            checkpoints.in_loop = True
            try:
                for chunk, position in pages:
                    yield checkpoints.checkpoint(position, chunk, name=name)
                    checkpoints.check_used()
            finally:
                checkpoints.in_loop = False
        checkpoints.has_left_loop = had_left
        checkpoints.mark([Checkpoint(Mark.FINISHED.key(name), "null")])


def _reporting(
    pages: _Pages, report: _Report, *, done: int, total: Callable[[], int | None]
) -> _Pages:
    """Yield the chunks in ``pages``, and report progress before each one and at the end."""
    for chunk, position in pages:
        report(done, total)
        done += len(chunk)
        yield chunk, position
    report(done, lambda: done)


def _read_position(position: object, kind: str) -> Any:
    """Return the row count or last key of a ``ctx.chunks`` position. Raises for other positions."""
    if position is None:
        return None
    if not isinstance(position, dict) or position.keys() != {kind}:
        source = "a queryset" if kind == _AFTER else "an iterable that is not a queryset"
        raise UsageError(
            f"position {position!r} was not saved by chunks() over {source}: "
            "requeue the job from the beginning, or declare upcast_position()"
        )
    return position[kind]


def _sort(rows: Iterable[Any], *, is_unchecked: bool) -> list[Any]:
    """Return the items of a set sorted, so that each process gets the same order."""
    if is_unchecked:
        raise UsageError(
            "chunks() cannot continue a set whose order was not saved: "
            "requeue the job from the beginning"
        )
    try:
        return sorted(rows, key=lambda row: row.pk if isinstance(row, Model) else row)
    except TypeError as error:
        raise UsageError(f"chunks() cannot sort this set ({error}): pass a list") from error


def _closing(rows: Iterable[Any], pages: _Pages) -> _Pages:
    """Yield the chunks in ``pages``. If that raises ``UsageError``, close the generator ``rows``.

    Otherwise the garbage collector closes the cursor of ``iterator()`` during another job.
    """
    try:
        yield from pages
    except UsageError:
        if isinstance(rows, Generator):
            rows.close()
        raise


def _read_counted(rows: Iterable[Any], size: int, *, done: int, saved_digest: int | None) -> _Pages:
    left, compound = iter(rows), Fingerprint(rows)
    count = digest = 0
    is_plain = True

    def read(row: object) -> None:
        nonlocal count, digest, is_plain
        count, digest = count + 1, _extend_digest(digest, row)
        is_plain = is_plain and (isinstance(row, _PLAIN) or bool(_identity(row)))
        compound.add(None if is_plain else row)

    for row in islice(left, done):
        read(row)
    if count < done:
        raise UsageError(
            f"{done:,} rows were processed, but there are only {count:,}: "
            "chunks() needs the same rows in the same order in each attempt"
        )
    if saved_digest not in {None, digest}:
        raise UsageError(_OTHER_ROWS)
    chunk = list(islice(left, size))
    if not is_plain:
        _check_compound(compound, saved_digest, following=chunk, done=done)
    while chunk:
        for row in chunk:
            read(row)
        noted = digest if is_plain else NotedInt(digest, compound.state())
        yield chunk, {_ROWS: count, DIGEST: noted}
        chunk = list(islice(left, size))


def _check_compound(
    found: Fingerprint, saved: int | None, *, following: list[Any], done: int
) -> None:
    """Raise if a resumed loop's tuples or dicts differ from the saved checksum. Warn if unsure."""
    doubt: str | None = "the position has no digest of these rows"
    if isinstance(saved, NotedInt):
        doubt = found.doubt(saved.note, following)
    if doubt is None:
        raise UsageError(_OTHER_ROWS)
    if doubt:
        text = "chunks() continued after row %d, but %s: if rows have moved, some are skipped"
        warn(text, done, doubt)


def _order_by_key(rows: QuerySet[Any]) -> QuerySet[Any]:
    """Return the queryset ordered by primary key. Raises ``UsageError`` if it cannot be paged."""
    query = rows.query
    has_window = any(each.contains_over_clause for each in query.annotations.values())
    for is_refused, problem in (
        (query.is_sliced, "a sliced queryset: use filter() instead"),
        (query.combinator, f"a {query.combinator}(): use filter(pk__in=...) instead"),
        (query.distinct_fields, "distinct() on fields: use filter(pk__in=...) instead"),
        (query.select_for_update, "select_for_update(): lock the rows inside `with chunk`"),
        (has_window, "a window function, because each chunk would compute it again: pass a list"),
    ):
        if is_refused:
            raise UsageError(f"chunks() cannot continue {problem}")
    if not issubclass(rows._iterable_class, ModelIterable):  # noqa: SLF001 - no public API
        raise UsageError("chunks() needs model instances: leave out values() and values_list()")
    return (rows if query.standard_ordering else rows.reverse()).order_by("pk")


def _read_by_key(
    ordered: QuerySet[Any], size: int, *, after: Any, digest: int, given: int | None
) -> _Pages:
    """Yield the rows after primary key ``after`` in chunks. ``given`` counts the earlier rows."""
    while found := list((ordered if after is None else ordered.filter(pk__gt=after))[: size + 1]):
        chunk = found[:size]
        after = chunk[-1].pk
        if len(found) > size and found[size].pk == after:
            # A join gives several rows for one key, and the next chunk begins after all of them.
            chunk = [*(row for row in chunk if row.pk != after), *ordered.filter(pk=after)]
        given = None if given is None else given + len(chunk)
        yield chunk, {_AFTER: after, DIGEST: NotedInt(digest, {_ROWS: given})}
    if given and (missed := ordered.filter(pk__lte=after).count() - given) > 0:
        warn(
            "chunks() missed %d of the rows, which joined the queryset behind its position: "
            "run the job again for them",
            missed,
        )


def _digest_queryset(rows: QuerySet[Any]) -> int:
    """Return a checksum of a queryset's model and its ``exact`` and ``isnull`` filters.

    Other filters, such as "older than now", may differ in each attempt.
    """
    filters = sorted(_fixed_filters(rows.query.where, is_negated=False))
    return _extend_digest(0, " ".join((rows.model._meta.label, *filters)))  # noqa: SLF001 - Django's API


def _fixed_filters(node: object, *, is_negated: bool) -> Iterator[str]:
    if isinstance(node, WhereNode):
        for child in node.children:
            yield from _fixed_filters(child, is_negated=is_negated != node.negated)
    elif isinstance(node, Exact | IsNull) and (value := _identity(node.rhs)):
        column = node.lhs.target.column if isinstance(node.lhs, Col) else ""
        yield f"{'not ' if is_negated else ''}{column} {node.lookup_name} {value}"


def _extend_digest(digest: int, row: object) -> int:
    return crc32(f"{_identity(row)}\0".encode(errors="replace"), digest)


def _identity(row: object) -> str:
    """Return a text that identifies a scalar or a saved instance, or ``""`` for any other row."""
    if isinstance(row, Model):
        return "" if row._state.adding else str(row.pk)  # noqa: SLF001 - Django's API
    return str(row) if isinstance(row, _PLAIN) else ""
