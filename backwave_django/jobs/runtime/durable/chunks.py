"""``ctx.chunks()``: rows in chunks, each of which is committed with the position after it.

A loop gives each row once, across attempts, or it is refused before its first chunk. So each loop
has a position of its own, and each position has a digest that tells whether it belongs to the rows
that a later attempt passes. A loop that has finished before a later step gives no more rows, even
if its source has new ones.

A *digest* is a checksum of the finished rows, or of a queryset's filters. It may carry a ``note``
with further data, as an ``IntWithMetadata``. A queryset is *pageable* if it can be read in the
order of its primary key. Other sources are resumed by counting rows.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence, Sized
from contextlib import AbstractContextManager, suppress
from datetime import date, time, timedelta
from decimal import Decimal
from functools import cache
from itertools import chain, islice
from pathlib import PurePath
from typing import Any, Final, TypeAlias
from uuid import UUID
from zlib import crc32

from django.db.models import Model, QuerySet
from django.db.models.expressions import Col
from django.db.models.lookups import Exact, IsNull
from django.db.models.query import ModelIterable
from django.db.models.sql.where import WhereNode

from backwave_django.core.bounds import MAX_CHECKPOINT_NAME_CHARS
from backwave_django.core.errors import InvalidOption, UsageError
from backwave_django.core.lifecycle.checkpoints import (
    LOOP_PREFIX,
    POSITION_CHECKPOINT,
    Checkpoint,
    ReplayMarker,
    checkpoint_names_for_step,
)
from backwave_django.core.strings import is_storable
from backwave_django.jobs.payload.codec import decode, encode
from backwave_django.jobs.payload.extended_types import IntWithMetadata
from backwave_django.jobs.runtime.calls import current_remembered_call
from backwave_django.jobs.runtime.checkpoints import CHUNKS_DIGEST_KEY, AttemptCheckpoints
from backwave_django.jobs.runtime.durable.fingerprints import RowFingerprint
from backwave_django.jobs.runtime.durable.remaining import RemainingRows, UnpageableRows
from backwave_django.logs import warn_in_job as warn

#: Chunks, each with the position after it.
_ChunksWithPositions: TypeAlias = "Iterator[tuple[list[Any], dict[str, Any]]]"
#: Takes the number of finished rows, and a function for their total, which may cost a query.
_ProgressCallback: TypeAlias = "Callable[[int, Callable[[], int | None]], None]"
#: What identifies a row: a function of it, or the name or index of a field.
_RowKey: TypeAlias = "Callable[[Any], object] | str | int"

#: The keys of positions: how many rows were read, or the primary key of the last one.
_ROW_COUNT_KEY: Final = "rows"
_LAST_PK_KEY: Final = "after"
#: The key under which a position's digest describes the rows that are still to do.
_REMAINING_KEY: Final = "remaining"
_NAMED_LOOP_PREFIX: Final = f"{LOOP_PREFIX}name="
_MAX_NAME_CHARS: Final = MAX_CHECKPOINT_NAME_CHARS - len(_NAMED_LOOP_PREFIX)
#: Values whose text is the same in each process.
_STABLE_SCALAR_TYPES: Final = (
    str,
    bytes,
    int,
    float,
    Decimal,
    date,
    time,
    timedelta,
    UUID,
    PurePath,
)
_ROWS_CHANGED_MESSAGE: Final = (
    "chunks() got different rows than in the attempt that saved its position: pass the same rows "
    "in the same order, give each loop a name=, or requeue the job from the beginning; if "
    "finished rows leave a filter, pass the queryset itself"
)
_ROW_KEY_HINT: Final = "pass key= to say what identifies a row"


class ResumableChunkLoops:
    """The ``ctx.chunks()`` loops of one attempt.

    Loops without a name are numbered in order.
    """

    def __init__(self, checkpoints: AttemptCheckpoints) -> None:
        self._checkpoints = checkpoints
        self._used_names: set[str] = set()
        self._unnamed_count = 0

    def begin(
        self,
        rows: Iterable[Any],
        size: int,
        *,
        name: str | None,
        key: _RowKey | None,
        tracked: object,
        report: _ProgressCallback,
    ) -> Iterator[AbstractContextManager[list[Any]]]:
        """Start a ``ctx.chunks`` loop: return a context manager for each chunk not yet saved.

        If ``rows`` comes from ``ctx.track()``, ``tracked`` is the iterable that it wraps.
        """
        _validate_key_option(key, rows)
        if type(size) is not int or size < 1:
            raise InvalidOption("size", size, "must be an integer, 1 or more")
        position_key = (
            self._next_unnamed_loop_key() if name is None else self._reserve_named_loop_key(name)
        )
        if isinstance(rows, QuerySet):
            _check_pageable(rows)
            if not _yields_models(rows):
                message = "chunks() needs model instances: leave out values() and values_list()"
                raise UsageError(message)
        elif isinstance(tracked, QuerySet):
            position, _digest = self._checkpoints.position_and_digest(position_key)
            can_page = key is None and _can_page_tracked_queryset(tracked, position)
            rows = tracked if can_page else UnpageableRows(tracked)
        return self._resume_loop(rows, size, position_key=position_key, key=key, report=report)

    def _resume_loop(
        self,
        rows: Iterable[Any],
        size: int,
        *,
        position_key: str,
        key: _RowKey | None,
        report: _ProgressCallback,
    ) -> Iterator[AbstractContextManager[list[Any]]]:
        """Return the chunks after the position that is saved under ``position_key``."""
        is_named = position_key.startswith(_NAMED_LOOP_PREFIX)
        position, digest = self._checkpoints.position_and_digest(position_key)
        saved = self._checkpoints.saved.rows
        is_finished = ReplayMarker.FINISHED.key(position_key) in saved
        # A finished loop can be skipped without reading its source, which may have changed since.
        # Only if the job has several loops without names is the source needed, to tell them apart.
        is_unambiguous = is_named or f"{LOOP_PREFIX}2" not in saved
        if isinstance(rows, QuerySet):
            ordered = _order_by_primary_key(rows)
            last_pk = _parse_loop_position(position, _LAST_PK_KEY)
            queryset_digest = _checksum_queryset_filters(rows)
            if not is_named and digest not in {None, queryset_digest}:
                raise UsageError(_ROWS_CHANGED_MESSAGE)
            rows_yielded = 0 if last_pk is None else getattr(digest, "note", {}).get(_ROW_COUNT_KEY)
            chunks = _iter_chunks_by_primary_key(
                ordered, size, last_pk=last_pk, digest=queryset_digest, rows_yielded=rows_yielded
            )
            done = rows_yielded or 0
            remaining = ordered if last_pk is None else ordered.filter(pk__gt=last_pk)
            total: Callable[[], int | None] = cache(lambda: done + remaining.count())
        elif is_finished and is_unambiguous:
            done = position.get(_ROW_COUNT_KEY, 0) if isinstance(position, dict) else 0
            return _skip_finished_loop(report, done=done)
        else:
            done = _parse_loop_position(position, _ROW_COUNT_KEY) or 0
            if isinstance(rows, set | frozenset):
                rows = _sort_set_items(rows, lacks_saved_digest=bool(done) and digest is None)
            iter_chunks: Callable[..., _ChunksWithPositions] = (
                _iter_unpageable_chunks
                if isinstance(rows, UnpageableRows)
                else _iter_chunks_by_offset
            )
            offset_chunks = iter_chunks(rows, size, done=done, saved_digest=digest, key=key)
            chunks = _close_source_on_usage_error(rows, offset_chunks)
            total = cache(lambda: len(rows) if isinstance(rows, Sized) else None)
            if is_finished:
                next(chunks, None)  # This compares the source with the digest.
        if is_finished:
            return _skip_finished_loop(report, done=done)
        return self._iter_checkpoint_blocks(
            _iter_with_progress(chunks, report, done=done, total=total), name=position_key
        )

    def _next_unnamed_loop_key(self) -> str:
        """Return the position key of the next unnamed loop.

        This passes over the numbers of loops that this replay skips.
        """
        checkpoints = self._checkpoints
        call = current_remembered_call.get()
        while True:
            self._unnamed_count += 1
            name = (
                POSITION_CHECKPOINT
                if self._unnamed_count == 1
                else f"{LOOP_PREFIX}{self._unnamed_count}"
            )
            # A marker names the remembered call inside which this number's loop ran. If that is
            # another call, and it is saved, the replay skips it with its loop, so the number is
            # passed over.
            enclosing_call_marker = checkpoints.take(key := ReplayMarker.WITHIN.key(name))
            if enclosing_call_marker is None:
                if call is not None:
                    checkpoints.queue_markers([Checkpoint(key, encode(call, where="name"))])
                return name
            enclosing_call = str(decode(enclosing_call_marker.value))
            if enclosing_call == call or checkpoints.saved.rows.keys().isdisjoint(
                checkpoint_names_for_step(enclosing_call)
            ):
                return name

    def _reserve_named_loop_key(self, name: object) -> str:
        if type(name) is not str or not 0 < len(name) <= _MAX_NAME_CHARS or not is_storable(name):
            hint = f"must be a string of 1 to {_MAX_NAME_CHARS} characters"
            raise InvalidOption("name", name, hint)
        if name in self._used_names:
            hint = "was already used in this attempt; give each loop a unique name"
            raise InvalidOption("name", name, hint)
        self._used_names.add(name)
        return f"{_NAMED_LOOP_PREFIX}{name}"

    def _iter_checkpoint_blocks(
        self, chunks: _ChunksWithPositions, *, name: str
    ) -> Iterator[AbstractContextManager[list[Any]]]:
        checkpoints = self._checkpoints
        with checkpoints.end_attempt_on_usage_error():
            if checkpoints.in_loop:
                # A later attempt skips saved outer chunks, with their unfinished inner loop.
                message = "chunks() loops cannot be nested: make the outer one a plain loop"
                raise UsageError(message)
            # Assume that the job will leave the loop early. The flag is restored if it reaches the
            # end.
            had_left_loop, checkpoints.has_left_loop = checkpoints.has_left_loop, True
            checkpoints.in_loop = True
            try:
                for chunk, position in chunks:
                    yield checkpoints.checkpoint(position, chunk, name=name)
                    checkpoints.check_last_checkpoint_entered()
            finally:
                checkpoints.in_loop = False
        checkpoints.has_left_loop = had_left_loop
        checkpoints.queue_markers([Checkpoint(ReplayMarker.FINISHED.key(name), "null")])


def _iter_with_progress(
    chunks: _ChunksWithPositions,
    report: _ProgressCallback,
    *,
    done: int,
    total: Callable[[], int | None],
) -> _ChunksWithPositions:
    """Yield ``chunks``, and report progress before each one and at the end."""
    for chunk, position in chunks:
        report(done, total)
        done += len(chunk)
        yield chunk, position
    report(done, lambda: done)


def _parse_loop_position(position: object, expected_key: str) -> Any:
    """Return the row count or the last primary key in a ``ctx.chunks`` position.

    Raises ``UsageError`` for any other kind of position.
    """
    if position is None:
        return None
    if not isinstance(position, dict) or position.keys() != {expected_key}:
        source = (
            "a queryset" if expected_key == _LAST_PK_KEY else "an iterable that is not a queryset"
        )
        raise UsageError(
            f"position {position!r} was not saved by chunks() over {source}: "
            "requeue the job from the beginning, or declare upcast_position()"
        )
    return position[expected_key]


def _sort_set_items(rows: Iterable[Any], *, lacks_saved_digest: bool) -> list[Any]:
    """Return the items of a set sorted, so that each process gets the same order."""
    if lacks_saved_digest:
        raise UsageError(
            "chunks() cannot continue a set whose order was not saved: "
            "requeue the job from the beginning"
        )
    try:
        return sorted(rows, key=lambda row: row.pk if isinstance(row, Model) else row)
    except TypeError as error:
        raise UsageError(f"chunks() cannot sort this set ({error}): pass a list") from error


def _close_source_on_usage_error(
    rows: Iterable[Any], chunks: _ChunksWithPositions
) -> _ChunksWithPositions:
    """Yield the chunks in ``chunks``. If that raises ``UsageError``, close the generator ``rows``.

    Otherwise the garbage collector closes the cursor of ``iterator()`` during another job.
    """
    try:
        yield from chunks
    except UsageError:
        if isinstance(rows, Generator):
            rows.close()
        raise


def _validate_key_option(key: object, rows: Iterable[Any]) -> None:
    if key is not None and isinstance(rows, QuerySet):
        raise InvalidOption("key", key, "a queryset is read by its primary key: leave key out")
    if not (key is None or callable(key) or type(key) in {str, int}):
        raise InvalidOption("key", key, "must be a function, or the name or index of a field")


def _compute_row_key(row: Any, key: _RowKey) -> str:
    """Return the string that identifies a row, according to the user's ``key``.

    Raises ``InvalidOption``.
    """
    if callable(key):
        value = key(row)
    else:
        is_attribute = isinstance(key, str) and not isinstance(row, Mapping)
        try:
            value = getattr(row, str(key)) if is_attribute else row[key]
        except (AttributeError, LookupError, TypeError):
            raise InvalidOption("key", key, f"a {type(row).__name__} has no such field") from None
    parts = value if isinstance(value, tuple) else (value,)
    if not all(
        part is None or isinstance(part, _STABLE_SCALAR_TYPES) or _get_row_identity(part)
        for part in parts
    ):
        hint = "must give a string, a number, a date, a UUID or a tuple of these"
        raise InvalidOption("key", key, hint)
    return "\0".join(map(_get_row_identity, parts))


def _iter_chunks_by_offset(
    rows: Iterable[Any],
    size: int,
    *,
    done: int,
    saved_digest: int | None,
    key: _RowKey | None = None,
    is_checked: bool = True,
) -> _ChunksWithPositions:
    iterator = iter(rows)
    fingerprint = RowFingerprint(rows)
    count = digest = 0
    are_rows_scalar = True

    def add_to_digests(row: object) -> None:
        nonlocal count, digest, are_rows_scalar
        row = row if key is None else _compute_row_key(row, key)
        count = count + 1
        digest = _add_row_to_checksum(digest, row)
        are_rows_scalar = are_rows_scalar and (
            isinstance(row, _STABLE_SCALAR_TYPES) or bool(_get_row_identity(row))
        )
        fingerprint.add(None if are_rows_scalar else row)

    for row in islice(iterator, done):
        add_to_digests(row)
    if count < done:
        raise UsageError(
            f"{done:,} rows were processed, but there are only {count:,}: "
            "chunks() needs the same rows in the same order in each attempt"
        )
    if saved_digest not in {None, digest}:
        raise UsageError(_ROWS_CHANGED_MESSAGE)
    chunk = list(islice(iterator, size))
    if not are_rows_scalar and is_checked:
        _verify_compound_rows(fingerprint, saved_digest, next_rows=chunk, done=done)
    while chunk:
        for row in chunk:
            add_to_digests(row)
        stored_digest = digest if are_rows_scalar else IntWithMetadata(digest, fingerprint.state())
        yield chunk, {_ROW_COUNT_KEY: count, CHUNKS_DIGEST_KEY: stored_digest}
        chunk = list(islice(iterator, size))


def _iter_unpageable_chunks(
    source: UnpageableRows, size: int, *, done: int, saved_digest: int | None, key: _RowKey | None
) -> _ChunksWithPositions:
    """Yield chunks by offset, and continue with the unfinished rows even if these have moved."""
    rows = list(source)
    remaining = RemainingRows(
        [
            (_get_row_identity(row) or repr(row)) if key is None else _compute_row_key(row, key)
            for row in rows
        ],
        query_digest=_checksum_queryset_filters(source.queryset),
    )
    found = remaining.find(getattr(saved_digest, "note", {}).get(_REMAINING_KEY), expected_at=done)
    chunks = _iter_chunks_by_offset(iter(rows), size, done=done, saved_digest=saved_digest, key=key)
    # The unfinished rows have moved if there are some, and they no longer start at the saved
    # offset.
    has_moved = found is not None and found.start not in {done, found.stop}
    try:
        first = [] if has_moved else list(islice(chunks, 1))  # This checks the finished rows.
    except UsageError:
        if found is None:
            raise
        first = []
        has_moved = True
    if found is not None and has_moved:
        # Any later rows may be finished ones that have moved to the end.
        rows = rows[: found.stop]
        remaining = remaining.only(slice(found.stop))
        chunks = _iter_chunks_by_offset(
            iter(rows), size, done=found.start, saved_digest=None, key=key, is_checked=False
        )
    for chunk, position in chain(first, chunks):
        digest = position[CHUNKS_DIGEST_KEY]
        note = {_REMAINING_KEY: remaining.after(position[_ROW_COUNT_KEY])}
        digest = IntWithMetadata(digest, getattr(digest, "note", {}) | note)
        yield chunk, position | {CHUNKS_DIGEST_KEY: digest}


def _verify_compound_rows(
    fingerprint: RowFingerprint, saved_digest: int | None, *, next_rows: list[Any], done: int
) -> None:
    """Compare the compound rows of a resumed loop with the saved checksum.

    Compound rows are tuples, dicts and the like. This raises if they differ, and warns if it cannot
    tell.
    """
    uncertainty: str | None = "the position has no digest of these rows"
    if isinstance(saved_digest, IntWithMetadata) and "fields" in saved_digest.note:
        uncertainty = fingerprint.compare_with_saved(saved_digest.note, next_rows)
    # ``None`` means that the rows differ, ``""`` that they are the same, and any other text says
    # why that is uncertain.
    if uncertainty is None:
        raise UsageError(
            f"{_ROWS_CHANGED_MESSAGE}; if only their values have changed, {_ROW_KEY_HINT}"
        )
    if uncertainty:
        message = (
            "chunks() continued after row %d, but %s: if rows have moved, some are skipped; %s"
        )
        warn(message, done, uncertainty, _ROW_KEY_HINT)


def _can_page_tracked_queryset(tracked: QuerySet[Any], position: object) -> bool:
    """Return whether a queryset in ``ctx.track()`` can be paged by primary key.

    Logs a warning if it cannot.
    """
    query = tracked.query
    default_ordering = tracked.model._meta.ordering if query.default_ordering else ()  # noqa: SLF001 - Django's API
    has_offset_position = isinstance(position, dict) and _ROW_COUNT_KEY in position
    with suppress(UsageError):
        _check_pageable(tracked)
        # Paging is ruled out by a position that counts rows, by values that are grouped or
        # distinct, and by an order other than that of the primary key.
        if not (
            has_offset_position
            or (not _yields_models(tracked) and (query.distinct or query.group_by is not None))
            or _has_non_pk_ordering(tracked, query.order_by or default_ordering or ())
        ):
            return True
    warn(
        "chunks() cannot read the queryset in track() by primary key, so it cannot continue if "
        "both finished and unfinished rows change: pass a queryset of models without track()"
    )
    return False


def _has_non_pk_ordering(rows: QuerySet[Any], ordering: Sequence[object]) -> bool:
    """Return whether ``ordering`` sorts by anything but the ascending primary key."""
    pk_field = rows.model._meta.pk  # noqa: SLF001 - Django's API
    sign = "" if rows.query.standard_ordering else "-"
    return bool(ordering) and ordering[0] not in [
        sign + name for name in ("pk", pk_field.name, pk_field.attname)
    ]


def _skip_finished_loop(report: _ProgressCallback, *, done: int) -> Iterator[Any]:
    """Report a loop that an earlier attempt has finished, and return no chunks."""
    report(done, lambda: done)
    return iter(())


def _order_by_primary_key(rows: QuerySet[Any]) -> QuerySet[Any]:
    """Return the queryset ordered by primary key."""
    if _has_non_pk_ordering(rows, rows.query.order_by):
        warn("chunks() ignores order_by(), and reads by primary key: pass a list to keep the order")
    return (rows if rows.query.standard_ordering else rows.reverse()).order_by("pk")


def _check_pageable(rows: QuerySet[Any]) -> None:
    query = rows.query
    has_window = any(annotation.contains_over_clause for annotation in query.annotations.values())
    for is_unsupported, problem in (
        (query.is_sliced, "a sliced queryset: use filter() instead"),
        (query.combinator, f"a {query.combinator}(): use filter(pk__in=...) instead"),
        (query.distinct_fields, "distinct() on fields: use filter(pk__in=...) instead"),
        (query.select_for_update, "select_for_update(): lock the rows inside `with chunk`"),
        (has_window, "a window function, because each chunk would compute it again: pass a list"),
    ):
        if is_unsupported:
            raise UsageError(f"chunks() cannot continue {problem}")


def _yields_models(rows: QuerySet[Any]) -> bool:
    return issubclass(rows._iterable_class, ModelIterable)  # noqa: SLF001 - no public API


def _iter_chunks_by_primary_key(
    ordered: QuerySet[Any], size: int, *, last_pk: Any, digest: int, rows_yielded: int | None
) -> _ChunksWithPositions:
    """Yield the rows after the primary key ``last_pk``, in chunks.

    ``rows_yielded`` is the number of rows in earlier chunks.
    """
    read_chunk = _read_models if _yields_models(ordered) else _read_values
    while page := read_chunk(ordered if last_pk is None else ordered.filter(pk__gt=last_pk), size):
        chunk, last_pk = page
        rows_yielded = None if rows_yielded is None else rows_yielded + len(chunk)
        yield (
            chunk,
            {
                _LAST_PK_KEY: last_pk,
                CHUNKS_DIGEST_KEY: IntWithMetadata(digest, {_ROW_COUNT_KEY: rows_yielded}),
            },
        )
    if rows_yielded and (missed := ordered.filter(pk__lte=last_pk).count() - rows_yielded) > 0:
        warn(
            "chunks() missed %d of the rows, which joined the queryset behind its position: "
            "run the job again for them",
            missed,
        )


def _read_models(ordered: QuerySet[Any], size: int) -> tuple[list[Any], Any] | None:
    """Return the first chunk of a queryset and its last primary key, or ``None`` without rows."""
    if not (fetched := list(ordered[: size + 1])):
        return None
    chunk = fetched[:size]
    last_pk = chunk[-1].pk
    if len(fetched) > size and fetched[size].pk == last_pk:
        # A join gives several rows for one key, and the next chunk begins after all of them.
        chunk = [*(row for row in chunk if row.pk != last_pk), *ordered.filter(pk=last_pk)]
    return chunk, last_pk


def _read_values(ordered: QuerySet[Any], size: int) -> tuple[list[Any], Any] | None:
    """``_read_models`` for the rows of ``values()``, which may lack the primary key."""
    while keys := list(ordered.values_list("pk")[:size]):
        (last_pk,) = keys[-1]
        if chunk := list(ordered.filter(pk__lte=last_pk)):  # The rows may have left meanwhile.
            return chunk, last_pk
    return None


def _checksum_queryset_filters(rows: QuerySet[Any]) -> int:
    """Return a checksum of a queryset's model and its ``exact`` and ``isnull`` filters.

    Other filters, such as "older than now", may differ in each attempt.
    """
    filters = sorted(_iter_stable_filters(rows.query.where, is_negated=False))
    return _add_row_to_checksum(0, " ".join((rows.model._meta.label, *filters)))  # noqa: SLF001 - Django's API


def _iter_stable_filters(node: object, *, is_negated: bool) -> Iterator[str]:
    if isinstance(node, WhereNode):
        for child in node.children:
            yield from _iter_stable_filters(child, is_negated=is_negated != node.negated)
    elif isinstance(node, Exact | IsNull) and (value := _get_row_identity(node.rhs)):
        column = node.lhs.target.column if isinstance(node.lhs, Col) else ""
        yield f"{'not ' if is_negated else ''}{column} {node.lookup_name} {value}"


def _add_row_to_checksum(digest: int, row: object) -> int:
    return crc32(f"{_get_row_identity(row)}\0".encode(errors="replace"), digest)


def _get_row_identity(row: object) -> str:
    """Return a string that identifies a scalar or a saved model instance.

    Returns ``""`` for any other row.
    """
    if isinstance(row, Model):
        return "" if row._state.adding else str(row.pk)  # noqa: SLF001 - Django's API
    return str(row) if isinstance(row, _STABLE_SCALAR_TYPES) else ""
