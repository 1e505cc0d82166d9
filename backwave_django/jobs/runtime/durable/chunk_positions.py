"""The position that ``ctx.chunks()`` saves after each chunk, and the digest that goes with it.

A position is ``{"after": last_pk}`` for a queryset, and ``{"rows": count}`` for any other source.
Its digest lets a later attempt check that it has the same source. That is a checksum of the
finished rows, or of a queryset's filters. As an ``IntWithMetadata``, it can carry a dict of further
data, its ``note``.
"""

from collections.abc import Iterator
from datetime import date, time, timedelta
from decimal import Decimal
from pathlib import PurePath
from typing import Any, Final
from uuid import UUID
from zlib import crc32

from django.db.models import Model, QuerySet
from django.db.models.expressions import Col
from django.db.models.lookups import Exact, IsNull
from django.db.models.sql.where import WhereNode

from backwave_django.core.errors import UsageError

#: Chunks, each with the position after it.
type ChunksWithPositions = Iterator[tuple[list[Any], dict[str, Any]]]

#: The keys of positions: how many rows were read, or the primary key of the last one.
ROW_COUNT_KEY: Final = "rows"
LAST_PK_KEY: Final = "after"
#: Values whose text is the same in each process.
STABLE_SCALAR_TYPES: Final = (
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
ROWS_CHANGED_MESSAGE: Final = (
    "chunks() got different rows than in the attempt that saved its position: pass the same rows "
    "in the same order, give each loop a name=, or requeue the job from the beginning; if "
    "finished rows leave a filter, pass the queryset itself"
)


def parse_loop_position(position: object, expected_key: str) -> Any:
    """Return the row count or the last primary key in a ``ctx.chunks`` position.

    Raises ``UsageError`` for any other kind of position.
    """
    if position is None:
        return None
    if not isinstance(position, dict) or position.keys() != {expected_key}:
        source = (
            "a queryset" if expected_key == LAST_PK_KEY else "an iterable that is not a queryset"
        )
        raise UsageError(
            f"position {position!r} was not saved by chunks() over {source}: "
            "requeue the job from the beginning, or declare upcast_position()"
        )
    return position[expected_key]


def digest_queryset_filters(rows: QuerySet[Any]) -> int:
    """Return a checksum of a queryset's model and its ``exact`` and ``isnull`` filters.

    Other filters, such as "older than now", may differ in each attempt.
    """
    filters = sorted(_iter_stable_filters(rows.query.where, is_negated=False))
    return add_row_to_digest(0, " ".join((rows.model._meta.label, *filters)))  # noqa: SLF001 - Django's API


def _iter_stable_filters(node: object, *, is_negated: bool) -> Iterator[str]:
    if isinstance(node, WhereNode):
        for child in node.children:
            yield from _iter_stable_filters(child, is_negated=is_negated != node.negated)
    elif isinstance(node, Exact | IsNull) and (value := get_row_identity(node.rhs)):
        column = node.lhs.target.column if isinstance(node.lhs, Col) else ""
        yield f"{'not ' if is_negated else ''}{column} {node.lookup_name} {value}"


def add_row_to_digest(digest: int, row: object) -> int:
    """Return the checksum of the rows in ``digest``, followed by ``row``."""
    return crc32(f"{get_row_identity(row)}\0".encode(errors="replace"), digest)


def get_row_identity(row: object) -> str:
    """Return a string that identifies a scalar or a saved model instance.

    Returns ``""`` for any other row.
    """
    if isinstance(row, Model):
        return "" if row._state.adding else str(row.pk)  # noqa: SLF001 - Django's API
    return str(row) if isinstance(row, STABLE_SCALAR_TYPES) else ""
