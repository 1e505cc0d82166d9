"""Reads any iterable in chunks, and resumes it by counting the finished rows.

That is safe only if those rows are the same in each attempt. So ``ctx.chunks()`` saves a digest of
the finished rows, and compares it with the rows that a later attempt skips.

A *scalar* row, such as a number or a saved model instance, identifies itself. A *compound* row,
such as a tuple or a dict, needs a digest per field. Those are kept in the ``note``, a dict that is
attached to the main digest, and is called ``saved`` when it is read back.
"""

from collections.abc import Callable, Generator, Iterable, Iterator, Mapping
from itertools import chain, islice
from typing import Any, Final

from django.db.models import Model, QuerySet

from backwave_django.core.errors import InvalidOption, UsageError
from backwave_django.jobs.payload.extended_types import IntWithMetadata
from backwave_django.jobs.runtime.checkpoints import CHUNKS_DIGEST_KEY
from backwave_django.jobs.runtime.durable.chunk_positions import (
    ROW_COUNT_KEY,
    ROWS_CHANGED_MESSAGE,
    STABLE_SCALAR_TYPES,
    ChunksWithPositions,
    add_row_to_digest,
    digest_queryset_filters,
    get_row_identity,
)
from backwave_django.jobs.runtime.durable.field_digests import (
    AddedKeyCheck,
    RowDigests,
    count_rows_in_memory,
)
from backwave_django.jobs.runtime.durable.remaining import RemainingRows, UnpageableRows
from backwave_django.logs import warn_in_job as warn

#: What identifies a row: a function of it, or the name or index of a field.
type RowKey = Callable[[Any], object] | str | int
#: The key under which a position's digest describes the rows that are still to do.
_REMAINING_KEY: Final = "remaining"
_ROW_KEY_HINT: Final = "pass key= to say what identifies a row"


def sort_set_items(rows: Iterable[Any], *, lacks_saved_digest: bool) -> list[Any]:
    """Return the items of a set sorted, so that each process gets the same order.

    ``lacks_saved_digest`` means that the loop has a position, but no digest to show which items
    it has finished. That raises ``UsageError``.
    """
    if lacks_saved_digest:
        raise UsageError(
            "chunks() cannot continue a set whose order was not saved: "
            "requeue the job from the beginning"
        )
    try:
        return sorted(rows, key=lambda row: row.pk if isinstance(row, Model) else row)
    except TypeError as error:
        raise UsageError(f"chunks() cannot sort this set ({error}): pass a list") from error


def close_source_on_usage_error(
    rows: Iterable[Any], chunks: ChunksWithPositions
) -> ChunksWithPositions:
    """Yield the chunks in ``chunks``. If that raises ``UsageError``, close the generator ``rows``.

    Otherwise the garbage collector closes the cursor of ``iterator()`` during another job.
    """
    try:
        yield from chunks
    except UsageError:
        if isinstance(rows, Generator):
            rows.close()
        raise


def validate_key_option(key: object, rows: Iterable[Any]) -> None:
    """Raise ``InvalidOption`` if ``key`` is given, but cannot be used with these rows."""
    if key is not None and isinstance(rows, QuerySet):
        raise InvalidOption("key", key, "a queryset is read by its primary key: leave key out")
    if not (key is None or callable(key) or type(key) in {str, int}):
        raise InvalidOption("key", key, "must be a function, or the name or index of a field")


def _compute_row_key(row: Any, key: RowKey) -> str:
    """Return the string that identifies a row, according to the user's ``key``.

    Raises ``InvalidOption``.
    """
    return "\0".join(map(get_row_identity, _read_key_parts(row, key)))


def _read_key_parts(row: Any, key: RowKey) -> tuple[Any, ...]:
    if callable(key):
        value = key(row)
    else:
        is_attribute = isinstance(key, str) and not isinstance(row, Mapping)
        try:
            value = getattr(row, str(key)) if is_attribute else row[key]
        except AttributeError, LookupError, TypeError:
            raise InvalidOption("key", key, f"a {type(row).__name__} has no such field") from None
    parts = value if isinstance(value, tuple) else (value,)
    if not all(
        part is None or isinstance(part, STABLE_SCALAR_TYPES) or get_row_identity(part)
        for part in parts
    ):
        hint = "must give a string, a number, a date, a UUID or a tuple of these"
        raise InvalidOption("key", key, hint)
    return parts


def iter_chunks_by_offset(
    rows: Iterable[Any],
    size: int,
    *,
    done: int,
    saved_digest: int | None,
    key: RowKey | None = None,
    is_checked: bool = True,
) -> ChunksWithPositions:
    """Yield the rows after the first ``done``, in chunks.

    Each chunk comes with the position to save after it. Raises ``UsageError`` if the skipped rows
    do not match ``saved_digest``. Without ``is_checked``, compound rows such as tuples are not
    compared. With ``key``, each row stands for its key, and so counts as a scalar.
    """
    iterator = iter(rows)
    row_digests = RowDigests()
    length = count_rows_in_memory(rows)
    count = digest = 0
    are_rows_scalar = True

    def add_to_digests(row: object) -> None:
        nonlocal count, digest, are_rows_scalar
        row = row if key is None else _compute_row_key(row, key)
        count = count + 1
        digest = add_row_to_digest(digest, row)
        are_rows_scalar = are_rows_scalar and (
            isinstance(row, STABLE_SCALAR_TYPES) or bool(get_row_identity(row))
        )
        # ``digest`` covers scalars, so fields are only digested from the first compound row on.
        row_digests.add(None if are_rows_scalar else row)

    saved = getattr(saved_digest, "note", {})
    finished = _take_finished_rows(iterator, done)
    if key is not None and "fields" in saved:
        # Only compound rows leave ``fields``, so the position was saved before the job had a key.
        # The digest of the keys cannot match it, and the fields are compared instead.
        finished = _check_added_key(finished, key, saved, length=length)
        saved_digest = None
    for row in finished:
        add_to_digests(row)
    if saved_digest not in {None, digest}:
        raise UsageError(ROWS_CHANGED_MESSAGE)
    if not are_rows_scalar and is_checked:
        _verify_compound_rows(row_digests, saved, length=length, done=done)
    while chunk := list(islice(iterator, size)):
        for row in chunk:
            add_to_digests(row)
        note = {**row_digests.to_note(), "length": length}
        stored_digest = digest if are_rows_scalar else IntWithMetadata(digest, note)
        yield chunk, {ROW_COUNT_KEY: count, CHUNKS_DIGEST_KEY: stored_digest}


def iter_unpageable_chunks(
    source: UnpageableRows, size: int, *, done: int, saved_digest: int | None, key: RowKey | None
) -> ChunksWithPositions:
    """Yield the chunks of a queryset that cannot be read by primary key.

    Finished rows may have left the queryset, which shifts the offsets. So each position also
    describes the unfinished rows, and the loop continues wherever it finds those. If it does not
    find them, it resumes at the saved offset, as for any other iterable.
    """
    rows = list(source)
    remaining = RemainingRows(
        [
            (get_row_identity(row) or repr(row)) if key is None else _compute_row_key(row, key)
            for row in rows
        ],
        query_digest=digest_queryset_filters(source.queryset),
    )
    saved_description = getattr(saved_digest, "note", {}).get(_REMAINING_KEY)
    unfinished = remaining.find(saved_description, expected_at=done)
    chunks = iter_chunks_by_offset(iter(rows), size, done=done, saved_digest=saved_digest, key=key)
    if unfinished is not None:
        resumed = _resume_unless_rows_moved(chunks, unfinished=unfinished, done=done)
        if resumed is None:
            # The saved offset is outdated, so yield only the unfinished rows, and check no others.
            # Any rows after them may be finished ones that have moved to the end.
            rows = rows[: unfinished.stop]
            remaining = remaining.only(slice(unfinished.stop))
            resumed = iter_chunks_by_offset(
                iter(rows),
                size,
                done=unfinished.start,
                saved_digest=None,
                key=key,
                is_checked=False,
            )
        chunks = resumed
    for chunk, position in chunks:
        digest = position[CHUNKS_DIGEST_KEY]
        note = {_REMAINING_KEY: list(remaining.after(position[ROW_COUNT_KEY]))}
        digest = IntWithMetadata(digest, getattr(digest, "note", {}) | note)
        yield chunk, position | {CHUNKS_DIGEST_KEY: digest}


def _resume_unless_rows_moved(
    chunks: ChunksWithPositions, *, unfinished: slice, done: int
) -> ChunksWithPositions | None:
    """Return the ``chunks`` after the offset ``done``, or ``None`` if that offset is outdated."""
    has_unfinished_rows = unfinished.start != unfinished.stop
    if has_unfinished_rows and unfinished.start != done:
        return None
    try:
        first = list(islice(chunks, 1))  # This checks the finished rows.
    except UsageError:
        return None
    return chain(first, chunks)


def _take_finished_rows(rows: Iterator[Any], done: int) -> Iterator[Any]:
    """Yield the first ``done`` rows. Raises ``UsageError`` if there are fewer."""
    count = 0
    for row in islice(rows, done):
        count += 1
        yield row
    if count < done:
        raise UsageError(
            f"{done:,} rows were processed, but there are only {count:,}: "
            "chunks() needs the same rows in the same order in each attempt"
        )


def _check_added_key(
    rows: Iterable[Any], key: RowKey, saved: Mapping[str, Any], *, length: int | None
) -> Iterator[Any]:
    """Yield the finished ``rows``, and then raise unless their keys show that they are the same."""
    if _has_shrunk(length, saved):  # A key that only counts the rows would look unchanged.
        raise UsageError(ROWS_CHANGED_MESSAGE)
    check = AddedKeyCheck()
    for row in rows:
        check.add(row, _read_key_parts(row, key))
        yield row
    if not check.is_confirmed_by(saved):
        raise UsageError(
            f"{ROWS_CHANGED_MESSAGE}; a key that is added later must consist of fields of the "
            "rows that have not changed"
        )


def _has_shrunk(length: int | None, saved: Mapping[str, Any]) -> bool:
    """Return whether the source is known to have fewer rows than when the position was saved."""
    return length is not None and length < (saved.get("length") or 0)


def _verify_compound_rows(
    digests: RowDigests, saved: Mapping[str, Any], *, length: int | None, done: int
) -> None:
    """Compare the finished rows, which are tuples, dicts or the like, with their ``saved`` digests.

    This raises if they differ, and warns if it cannot tell.
    """
    is_conclusive = digests.can_show_a_move(saved)
    if digests.differ_from(saved) or (_has_shrunk(length, saved) and not is_conclusive):
        raise UsageError(
            f"{ROWS_CHANGED_MESSAGE}; if only their values have changed, {_ROW_KEY_HINT}, and "
            "requeue the job"
        )
    if not is_conclusive:
        message = (
            "chunks() continued after row %d, but these rows cannot be compared: if rows have "
            "moved, some are skipped; %s"
        )
        warn(message, done, _ROW_KEY_HINT)
