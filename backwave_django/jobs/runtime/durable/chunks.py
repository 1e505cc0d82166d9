"""``ctx.chunks()``: rows in chunks, each of which is committed with the position after it.

Each loop has its own position, at which a later attempt resumes. It is saved with a *digest*, a
checksum of the source, which shows whether a later attempt passes the same rows. So a loop either
gives each row once across all attempts, or raises before its first chunk.

The end of a loop is recorded with the next step or position that the job saves. From then on, the
loop gives no more rows, even if its source has new ones.

``chunks_by_pk`` reads querysets, and ``chunks_by_offset`` reads all other sources.
"""

from collections.abc import Callable, Iterable, Iterator, Sized
from contextlib import AbstractContextManager
from functools import cache
from typing import Any, Final, NamedTuple

from django.db.models import QuerySet

from backwave_django.core.bounds import MAX_CHECKPOINT_NAME_CHARS
from backwave_django.core.errors import InvalidOption, UsageError
from backwave_django.core.lifecycle.checkpoints import (
    POSITION_CHECKPOINT,
    Checkpoint,
    ReplayMarker,
    ValueKind,
    checkpoint_names_for_step,
)
from backwave_django.core.strings import is_storable
from backwave_django.jobs.payload.codec import decode, encode
from backwave_django.jobs.runtime.checkpoints import AttemptCheckpoints
from backwave_django.jobs.runtime.durable.chunk_positions import (
    LAST_PK_KEY,
    ROW_COUNT_KEY,
    ROWS_CHANGED_MESSAGE,
    ChunksWithPositions,
    digest_queryset_filters,
    parse_loop_position,
)
from backwave_django.jobs.runtime.durable.chunks_by_offset import (
    RowKey,
    close_source_on_usage_error,
    iter_chunks_by_offset,
    iter_unpageable_chunks,
    sort_set_items,
    validate_key_option,
)
from backwave_django.jobs.runtime.durable.chunks_by_pk import (
    can_page_tracked_queryset,
    check_pageable,
    iter_chunks_by_primary_key,
    order_by_primary_key,
    yields_models,
)
from backwave_django.jobs.runtime.durable.remaining import UnpageableRows
from backwave_django.jobs.runtime.remembered_calls import current_remembered_call

#: Takes the number of finished rows, and a function for their total, which may cost a query.
type _ProgressCallback = Callable[[int, Callable[[], int | None]], None]
_NAMED_LOOP_PREFIX: Final = f"{ValueKind.POSITION.prefix}name="
_MAX_NAME_CHARS: Final = MAX_CHECKPOINT_NAME_CHARS - len(_NAMED_LOOP_PREFIX)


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
        key: RowKey | None,
        tracked: object,
        report: _ProgressCallback,
    ) -> Iterator[AbstractContextManager[list[Any]]]:
        """Start a ``ctx.chunks`` loop: return a context manager for each chunk not yet saved.

        If ``rows`` comes from ``ctx.track()``, ``tracked`` is the iterable that it wraps.
        """
        validate_key_option(key, rows)
        if type(size) is not int or size < 1:
            raise InvalidOption("size", size, "must be an integer, 1 or more")
        position_key = (
            self._next_unnamed_loop_key() if name is None else self._reserve_named_loop_key(name)
        )
        if isinstance(rows, QuerySet):
            check_pageable(rows)
            if not yields_models(rows):
                message = "chunks() needs model instances: leave out values() and values_list()"
                raise UsageError(message)
        elif isinstance(tracked, QuerySet):
            # Page a tracked queryset by primary key if possible, or else read it all at once.
            position, _digest = self._checkpoints.position_and_digest(position_key)
            can_page = key is None and can_page_tracked_queryset(tracked, position)
            rows = tracked if can_page else UnpageableRows(tracked)
        return self._resume_loop(rows, size, position_key=position_key, key=key, report=report)

    def _resume_loop(
        self,
        rows: Iterable[Any],
        size: int,
        *,
        position_key: str,
        key: RowKey | None,
        report: _ProgressCallback,
    ) -> Iterator[AbstractContextManager[list[Any]]]:
        """Return the chunks after the position that is saved under ``position_key``."""
        is_named = position_key.startswith(_NAMED_LOOP_PREFIX)
        position, digest = self._checkpoints.position_and_digest(position_key)
        saved = self._checkpoints.saved.rows
        is_finished = ReplayMarker.FINISHED.key(position_key) in saved
        # A finished loop can be skipped without reading its source, which may have changed since.
        # But unnamed loops are known only by their order. If there are several, the source must be
        # compared with the digest, to make sure that this is the loop that has finished.
        second_unnamed_key = f"{ValueKind.POSITION.prefix}2"
        is_unambiguous = is_named or second_unnamed_key not in saved
        if isinstance(rows, QuerySet):
            loop = _resume_by_primary_key(
                rows, size, position=position, digest=digest, is_named=is_named
            )
        elif is_finished and is_unambiguous:
            done = position.get(ROW_COUNT_KEY, 0) if isinstance(position, dict) else 0
            return _skip_finished_loop(report, done=done)
        else:
            loop = _resume_by_offset(rows, size, position=position, digest=digest, key=key)
            if is_finished:
                next(loop.chunks, None)  # This compares the source with the digest.
        if is_finished:
            return _skip_finished_loop(report, done=loop.done)
        return self._iter_checkpoint_blocks(_iter_with_progress(loop, report), name=position_key)

    def _next_unnamed_loop_key(self) -> str:
        """Return the position key of the next unnamed loop.

        A replay skips a remembered call that is saved, and with it the loops that ran inside it.
        This passes over the numbers of those loops.
        """
        checkpoints = self._checkpoints
        call = current_remembered_call.get()
        while True:
            self._unnamed_count += 1
            if self._unnamed_count == 1:
                name = POSITION_CHECKPOINT
            else:
                name = f"{ValueKind.POSITION.prefix}{self._unnamed_count}"
            # This row, if there is one, names the remembered call in which the loop has run.
            marker_key = ReplayMarker.WITHIN.key(name)
            enclosing_call_marker = checkpoints.take(marker_key)
            if enclosing_call_marker is None:
                if call is not None:
                    checkpoints.queue_markers([Checkpoint(marker_key, encode(call, where="name"))])
                return name
            enclosing_call = str(decode(enclosing_call_marker.value))
            is_loop_skipped = enclosing_call != call and self._is_call_saved(enclosing_call)
            if not is_loop_skipped:
                return name

    def _is_call_saved(self, call: str) -> bool:
        """Return whether a remembered call has a saved result or exception."""
        return any(name in self._checkpoints.saved.rows for name in checkpoint_names_for_step(call))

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
        self, chunks: ChunksWithPositions, *, name: str
    ) -> Iterator[AbstractContextManager[list[Any]]]:
        """Yield a context manager for each chunk, which saves the chunk's position under ``name``.

        After the last chunk, the loop is marked as finished.
        """
        checkpoints = self._checkpoints
        with checkpoints.end_attempt_on_usage_error():
            if checkpoints.in_loop:
                # A later attempt skips saved outer chunks, with their unfinished inner loop.
                message = "chunks() loops cannot be nested: make the outer one a plain loop"
                raise UsageError(message)
            # A wait after a loop that was left early is an error, because a replay would continue
            # that loop. This generator never resumes after a ``break``, so it sets the flag now,
            # and restores it on reaching the end.
            had_left_loop, checkpoints.has_left_loop = checkpoints.has_left_loop, True
            checkpoints.in_loop = True
            try:
                for chunk, position in chunks:
                    positions_saved = checkpoints.positions_saved
                    yield checkpoints.checkpoint(position, chunk, name=name, may_stop=False)
                    checkpoints.check_last_checkpoint_entered()
                    # Only here can the job stop without skipping or repeating a part of the loop's
                    # body. After a chunk that has failed, it would get that chunk again.
                    if checkpoints.positions_saved > positions_saved:
                        checkpoints.raise_if_stop_requested()
            finally:
                checkpoints.in_loop = False
                # A traceback would keep the source open, such as the cursor of ``iterator()``.
                del chunks
        checkpoints.has_left_loop = had_left_loop
        checkpoints.queue_markers([Checkpoint(ReplayMarker.FINISHED.key(name), "null")])


class _ResumedLoop(NamedTuple):
    """The remaining chunks of a loop, which has finished ``done`` rows out of ``total()``."""

    chunks: ChunksWithPositions
    done: int
    total: Callable[[], int | None]


def _resume_by_primary_key(
    rows: QuerySet[Any], size: int, *, position: Any, digest: int | None, is_named: bool
) -> _ResumedLoop:
    """Resume a queryset after the last primary key that the loop has saved."""
    ordered = order_by_primary_key(rows)
    last_pk = parse_loop_position(position, LAST_PK_KEY)
    queryset_digest = digest_queryset_filters(rows)
    # Other filters mean that this position may belong to another unnamed loop.
    if not is_named and digest not in {None, queryset_digest}:
        raise UsageError(ROWS_CHANGED_MESSAGE)
    # The saved digest is an integer whose ``note`` has the number of finished rows. Without such a
    # note, that number is unknown, and this is ``None``.
    rows_yielded = 0 if last_pk is None else getattr(digest, "note", {}).get(ROW_COUNT_KEY)
    chunks = iter_chunks_by_primary_key(
        ordered, size, last_pk=last_pk, digest=queryset_digest, rows_yielded=rows_yielded
    )
    done = rows_yielded or 0
    remaining = ordered if last_pk is None else ordered.filter(pk__gt=last_pk)
    return _ResumedLoop(chunks=chunks, done=done, total=cache(lambda: done + remaining.count()))


def _resume_by_offset(
    rows: Iterable[Any], size: int, *, position: Any, digest: int | None, key: RowKey | None
) -> _ResumedLoop:
    """Resume any other source by skipping as many rows as the loop has finished."""
    done = parse_loop_position(position, ROW_COUNT_KEY) or 0
    if isinstance(rows, set | frozenset):
        rows = sort_set_items(rows, lacks_saved_digest=bool(done) and digest is None)
    if isinstance(rows, UnpageableRows):
        chunks = iter_unpageable_chunks(rows, size, done=done, saved_digest=digest, key=key)
    else:
        chunks = iter_chunks_by_offset(rows, size, done=done, saved_digest=digest, key=key)
    total = cache(lambda: len(rows) if isinstance(rows, Sized) else None)
    return _ResumedLoop(chunks=close_source_on_usage_error(rows, chunks), done=done, total=total)


def _iter_with_progress(loop: _ResumedLoop, report: _ProgressCallback) -> ChunksWithPositions:
    """Yield the loop's chunks, and report progress before each one and at the end."""
    done = loop.done
    for chunk, position in loop.chunks:
        report(done, loop.total)
        done += len(chunk)
        yield chunk, position
    report(done, lambda: done)


def _skip_finished_loop(report: _ProgressCallback, *, done: int) -> Iterator[Any]:
    """Report a loop that an earlier attempt has finished, and return no chunks."""
    report(done, lambda: done)
    return iter(())
