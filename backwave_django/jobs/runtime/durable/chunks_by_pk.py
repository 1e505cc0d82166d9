"""Reads a queryset in chunks, and resumes it after the last finished primary key.

This is how ``ctx.chunks()`` reads a *pageable* queryset, which is one that can be read in the order
of its primary key. Each chunk comes with the position to save after it. That has the last primary
key, and a digest of the queryset's filters, with the number of rows read so far.
"""

from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from django.db.models import Model, QuerySet
from django.db.models.query import ModelIterable

from backwave_django.core.errors import UsageError
from backwave_django.jobs.payload.extended_types import IntWithMetadata
from backwave_django.jobs.runtime.checkpoints import CHUNKS_DIGEST_KEY
from backwave_django.jobs.runtime.durable.chunk_positions import (
    LAST_PK_KEY,
    ROW_COUNT_KEY,
    ChunksWithPositions,
)
from backwave_django.logs import warn_in_job as warn


def can_page_tracked_queryset(tracked: QuerySet[Any], position: object) -> bool:
    """Return whether a queryset in ``ctx.track()`` can be paged by primary key.

    Logs a warning if it cannot.
    """
    query = tracked.query
    default_ordering = tracked.model._meta.ordering if query.default_ordering else ()  # noqa: SLF001 - Django's API
    has_offset_position = isinstance(position, dict) and ROW_COUNT_KEY in position
    with suppress(UsageError):
        check_pageable(tracked)
        # Paging is ruled out in three cases. An earlier attempt may have saved a count of rows,
        # which gives no primary key to go on from. Grouped or distinct values may each stand for
        # several primary keys. Or the job expects another order than that of the primary key.
        has_merged_rows = not yields_models(tracked) and (
            query.distinct or query.group_by is not None
        )
        ordering = query.order_by or default_ordering or ()
        if not (has_offset_position or has_merged_rows or _has_non_pk_ordering(tracked, ordering)):
            return True
    warn(
        "chunks() cannot read the queryset in track() by primary key, so it cannot continue if "
        "both finished and unfinished rows change: pass a queryset of models without track()"
    )
    return False


def _has_non_pk_ordering(rows: QuerySet[Any], ordering: Sequence[object]) -> bool:
    """Return whether ``ordering`` sorts by anything but the ascending primary key."""
    # ``reverse()`` turns ``standard_ordering`` off, after which ``-pk`` is the ascending order.
    sign = "" if rows.query.standard_ordering else "-"
    return not is_order_of_primary_key(rows.model, ordering, sign=sign)


def is_order_of_primary_key(
    model: type[Model], ordering: Sequence[object], *, sign: str = ""
) -> bool:
    """Return whether reading by primary key, which may be composite, satisfies ``ordering``.

    ``sign`` is the prefix that each name must have. Names after the last field of the key do not
    matter, because the key is unique.
    """
    if ordering and ordering[0] == f"{sign}pk":
        return True
    return all(
        name in (sign + field.name, sign + field.attname)
        for name, field in zip(ordering, model._meta.pk_fields, strict=False)  # noqa: SLF001 - Django's API
    )


def order_by_primary_key(rows: QuerySet[Any]) -> QuerySet[Any]:
    """Return the queryset in ascending order of its primary key, even after ``reverse()``."""
    if _has_non_pk_ordering(rows, rows.query.order_by):
        warn("chunks() ignores order_by(), and reads by primary key: pass a list to keep the order")
    return (rows if rows.query.standard_ordering else rows.reverse()).order_by("pk")


def check_pageable(rows: QuerySet[Any]) -> None:
    """Raise ``UsageError`` if a queryset cannot be read in the order of its primary key."""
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


def yields_models(rows: QuerySet[Any]) -> bool:
    """Return whether a queryset yields model instances, rather than dicts, tuples or values."""
    return issubclass(rows._iterable_class, ModelIterable)  # noqa: SLF001 - no public API


def iter_chunks_by_primary_key(
    ordered: QuerySet[Any], size: int, *, last_pk: Any, digest: int, rows_yielded: int | None
) -> ChunksWithPositions:
    """Yield the rows after the primary key ``last_pk``, in chunks.

    ``rows_yielded`` is the number of rows in earlier chunks, or ``None`` if that is unknown.
    """
    read_chunk = _read_models if yields_models(ordered) else _read_values
    while page := read_chunk(ordered if last_pk is None else ordered.filter(pk__gt=last_pk), size):
        chunk, last_pk = page
        rows_yielded = None if rows_yielded is None else rows_yielded + len(chunk)
        yield (
            chunk,
            {
                LAST_PK_KEY: last_pk,
                CHUNKS_DIGEST_KEY: IntWithMetadata(digest, {ROW_COUNT_KEY: rows_yielded}),
            },
        )
    if not rows_yielded:
        return
    # If more rows match now than were yielded, some have joined the part that was already read.
    missed = ordered.filter(pk__lte=last_pk).count() - rows_yielded
    if missed > 0:
        warn(
            "chunks() missed %d of the rows, which joined the queryset behind its position: "
            "run the job again for them",
            missed,
        )


def _read_models(ordered: QuerySet[Any], size: int) -> tuple[list[Any], Any] | None:
    """Return the first chunk of a queryset and its last primary key, or ``None`` without rows."""
    # The extra row shows whether the last key goes on beyond the chunk.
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
