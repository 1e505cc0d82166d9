"""``ctx.chunks()``: rows in chunks, each of which is committed with the position after it.

A loop gives each row once, across attempts, or it is refused before its first chunk. So each loop
has a position of its own, and each position has a digest that tells whether it belongs to the rows
that a later attempt passes. A loop that has finished before a later step gives no more rows, even
if its source has new ones.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence, Sized
from contextlib import AbstractContextManager, suppress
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
#: What identifies a row: a function of it, or the name or index of a field.
_Key: TypeAlias = "Callable[[Any], object] | str | int"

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
_NAME_THE_KEY: Final = "pass key= to say what identifies a row"


class ChunkLoops:
    """The ``ctx.chunks()`` loops of one attempt. Loops without a name are numbered in order."""

    def __init__(self, checkpoints: Checkpoints) -> None:
        self._checkpoints = checkpoints
        self._names: set[str] = set()
        self._unnamed = 0

    def begin(
        self,
        rows: Iterable[Any],
        size: int,
        *,
        name: str | None,
        key: _Key | None,
        tracked: object,
        report: _Report,
    ) -> Iterator[AbstractContextManager[list[Any]]]:
        """Start a ``ctx.chunks`` loop: return a context manager for each chunk not yet saved.

        If ``rows`` comes from ``ctx.track()``, ``tracked`` is the iterable that it wraps.
        """
        _check_key(key, rows)
        if type(size) is not int or size < 1:
            raise InvalidOption("size", size, "must be a whole number, 1 or more")
        saved_as = self._next_unnamed() if name is None else self._checked_name(name)
        if isinstance(tracked, QuerySet) and key is None:
            position, _digest = self._checkpoints.position_and_digest(saved_as)
            rows = tracked if _can_unwrap(tracked, position) else rows
        return self._resume(rows, size, saved_as=saved_as, key=key, report=report)

    def _resume(
        self, rows: Iterable[Any], size: int, *, saved_as: str, key: _Key | None, report: _Report
    ) -> Iterator[AbstractContextManager[list[Any]]]:
        """Return the chunks after the position that is saved under ``saved_as``."""
        is_named = saved_as.startswith(_NAMED)
        position, digest = self._checkpoints.position_and_digest(saved_as)
        saved = self._checkpoints.saved.rows
        is_finished = Mark.FINISHED.key(saved_as) in saved
        # The source only tells several loops without names apart, and it may have changed since.
        is_known = is_named or f"{LOOP_PREFIX}2" not in saved
        if isinstance(rows, QuerySet):
            ordered, after = _order_by_key(rows), _read_position(position, _AFTER)
            source = _digest_queryset(rows)
            if not is_named and digest not in {None, source}:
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
            counted = _read_counted(rows, size, done=done, saved_digest=digest, key=key)
            pages = _closing(rows, counted)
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


def _check_key(key: object, rows: Iterable[Any]) -> None:
    if key is not None and isinstance(rows, QuerySet):
        raise InvalidOption("key", key, "a queryset is read by its primary key: leave key out")
    if not (key is None or callable(key) or type(key) in {str, int}):
        raise InvalidOption("key", key, "must be a function, or the name or index of a field")


def _key_of(row: Any, key: _Key) -> str:
    """Return the text that identifies a row by the user's ``key``. Raises ``InvalidOption``."""
    if callable(key):
        value = key(row)
    else:
        is_attribute = isinstance(key, str) and not isinstance(row, Mapping)
        try:
            value = getattr(row, str(key)) if is_attribute else row[key]
        except (AttributeError, LookupError, TypeError):
            raise InvalidOption("key", key, f"a {type(row).__name__} has no such field") from None
    parts = value if isinstance(value, tuple) else (value,)
    if not all(part is None or isinstance(part, _PLAIN) or _identity(part) for part in parts):
        hint = "must give a string, a number, a date, a UUID or a tuple of these"
        raise InvalidOption("key", key, hint)
    return "\0".join(map(_identity, parts))


def _read_counted(
    rows: Iterable[Any], size: int, *, done: int, saved_digest: int | None, key: _Key | None = None
) -> _Pages:
    left, compound = iter(rows), Fingerprint(rows)
    count = digest = 0
    is_plain = True

    def read(row: object) -> None:
        nonlocal count, digest, is_plain
        row = row if key is None else _key_of(row, key)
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
        raise UsageError(f"{_OTHER_ROWS}; if only their values have changed, {_NAME_THE_KEY}")
    if doubt:
        text = "chunks() continued after row %d, but %s: if rows have moved, some are skipped; %s"
        warn(text, done, doubt, _NAME_THE_KEY)


def _can_unwrap(tracked: QuerySet[Any], position: object) -> bool:
    """Return whether a queryset in ``ctx.track()`` can be read by primary key. Warns if not."""
    query = tracked.query
    default = tracked.model._meta.ordering if query.default_ordering else ()  # noqa: SLF001 - Django's API
    is_counted = isinstance(position, dict) and _ROWS in position
    with suppress(UsageError):
        _check_pageable(tracked)
        if not (is_counted or _is_out_of_key_order(tracked, query.order_by or default or ())):
            return True
    warn(
        "chunks() cannot read the queryset in track() by primary key, so it cannot continue if "
        "rows leave the filter: pass the queryset itself, and chunks() reports the progress"
    )
    return False


def _is_out_of_key_order(rows: QuerySet[Any], ordering: Sequence[object]) -> bool:
    """Return whether ``ordering`` sorts a queryset by anything but its ascending primary key."""
    key = rows.model._meta.pk  # noqa: SLF001 - Django's API
    sign = "" if rows.query.standard_ordering else "-"
    return bool(ordering) and ordering[0] not in [sign + n for n in ("pk", key.name, key.attname)]


def _order_by_key(rows: QuerySet[Any]) -> QuerySet[Any]:
    """Return the queryset ordered by primary key. Raises ``UsageError`` if it cannot be paged."""
    _check_pageable(rows)
    if _is_out_of_key_order(rows, rows.query.order_by):
        warn("chunks() ignores order_by(), and reads by primary key: pass a list to keep the order")
    return (rows if rows.query.standard_ordering else rows.reverse()).order_by("pk")


def _check_pageable(rows: QuerySet[Any]) -> None:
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
