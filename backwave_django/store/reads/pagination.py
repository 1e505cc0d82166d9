"""Keyset pagination: pages start at the key of a row, never at an offset.

A list is one or more segments, shown one after the other; each walks one index in one direction.
A page is read in at most one statement per column of the order, each of which starts right at
the cursor's place in the index, so that the hundredth page costs what the first one does.

The *first* page has the *newer* rows, and later pages have the *older* ones. An *entry* is a pair
of a segment's index and a row. A slice ``[size - 1 :: -1]`` takes the nearest ``size`` entries of a
backward read, and puts them into the list's order again.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, nullcontext
from functools import partial, reduce
from operator import or_
from time import monotonic  # noqa: TID251 - A search has a time limit.
from typing import Any, Final, NamedTuple

from django.core import signing
from django.core.exceptions import EmptyResultSet, FieldDoesNotExist, ValidationError
from django.db import connections
from django.db.models import Field, Func, Model, Q, QuerySet, Value
from django.db.models.lookups import GreaterThan, GreaterThanOrEqual, LessThan, LessThanOrEqual
from msgspec import Struct, field
from msgspec.structs import replace

from backwave_django.core.bounds import MAX_BATCH
from backwave_django.store import load_database_backend
from backwave_django.store.reads.querysets import order_by_index

_CURSOR_SIGNING_SALT: Final = "backwave.cursor"


class Segment(Struct, frozen=True, kw_only=True):
    """A part of a paged list: the rows that ``condition`` selects, ordered by ``columns``.

    The last column is unique, and no column is null in any of the rows.
    """

    columns: tuple[str, ...]
    descending: bool = False
    condition: Q = field(default_factory=Q)
    #: The only indexes that MySQL and MariaDB may use, if any are named. See ``force_indexes``.
    mysql_indexes: tuple[str, ...] = ()

    def order_by_columns(self, *, backwards: bool) -> list[str]:
        """Return the columns as ``order_by`` takes them."""
        sign = "-" if self.descending != backwards else ""
        return [f"{sign}{column}" for column in self.columns]

    def iter_conditions_after(self, values: Sequence[object], *, backwards: bool) -> Iterator[Q]:
        """Yield conditions that together select the rows after ``values``, the nearest first.

        For the columns ``(a, b)`` and the values ``(1, 2)``, they are ``a = 1 AND b > 2``, and then
        ``a > 1``.
        """
        lookup = "lt" if self.descending != backwards else "gt"
        for last in reversed(range(len(self.columns))):
            equal_columns = dict(zip(self.columns[:last], values, strict=False))
            yield Q(**equal_columns, **{f"{self.columns[last]}__{lookup}": values[last]})


def force_indexes(rows: QuerySet[Any], segment: Segment) -> AbstractContextManager[None]:
    """Return a context in which MySQL and MariaDB read ``rows`` by the segment's indexes.

    If several indexes start with the same column, these servers may choose one that lacks the
    segment's order, and then read and sort all of its rows. The ORM has no index hints.
    """
    connection = connections[rows.db]
    if connection.vendor != "mysql" or not segment.mysql_indexes:
        return nullcontext()
    table = connection.ops.quote_name(rows.model._meta.db_table)  # noqa: SLF001 - documented
    hint = f"FORCE INDEX ({', '.join(segment.mysql_indexes)})"

    def add_hint(execute: Callable[..., Any], sql: str, *arguments: Any) -> Any:
        # Subqueries give the table an alias, so they stay as they are.
        return execute(sql.replace(f"FROM {table} WHERE", f"FROM {table} {hint} WHERE"), *arguments)

    return connection.execute_wrapper(add_hint)


class Cursor(NamedTuple):
    """A position in a paged list.

    It consists of the index of a segment, and the sort key (``values``) of a row in it.
    """

    segment: int
    values: tuple[Any, ...]

    def encode(self) -> str:
        """Return the cursor as a string for a URL.

        The string is signed, so that users cannot change it.
        """
        return signing.dumps([self.segment, *map(str, self.values)], salt=_CURSOR_SIGNING_SALT)

    @classmethod
    def decode(cls, text: str, *, model: type[Model], segments: Sequence[Segment]) -> Cursor | None:
        """Parse a string from ``encode``, or return ``None`` for any other string."""
        try:
            segment_index, *values = signing.loads(text, salt=_CURSOR_SIGNING_SALT)
            columns = segments[segment_index].columns
            fields = [_get_model_field(model, column) for column in columns]
            pairs = zip(fields, values, strict=True)
            return cls(
                segment_index, tuple(model_field.to_python(value) for model_field, value in pairs)
            )
        except signing.BadSignature, LookupError, ValueError, ValidationError, FieldDoesNotExist:
            return None


def _get_model_field(model: type[Model], column: str) -> Field[Any, Any]:
    field = model._meta.get_field(column)  # noqa: SLF001 - the documented way to a field
    assert isinstance(field, Field), "a list is ordered by columns of its own table"
    return field


class Page(NamedTuple):
    """The rows of one page, with encoded cursors for the previous and the next page, if any."""

    rows: list[Any]
    newer: str | None
    older: str | None
    #: Where a search stopped before it had filled the page. ``older`` continues it.
    stopped: Cursor | None = None


def read_page(
    rows: QuerySet[Any],
    segments: Sequence[Segment],
    *,
    after: Cursor | None = None,
    before: Cursor | None = None,
    size: int,
) -> Page:
    """Return the page ``after`` or ``before`` a cursor, or the first page without a cursor."""
    if before is not None:
        entries = _read_rows_after_cursor(rows, segments, before, backwards=True, maximum=size + 1)
        if len(entries) > size:
            return _build_page(entries[size - 1 :: -1], segments, has_newer=True, has_older=True)
        # Fewer rows than a page are left up there: show the first page whole.
    entries = _read_rows_after_cursor(rows, segments, after, backwards=False, maximum=size + 1)
    return _build_page(
        entries[:size], segments, has_newer=after is not None, has_older=len(entries) > size
    )


def read_page_by_scanning(
    rows: QuerySet[Any],
    segments: Sequence[Segment],
    *,
    among: QuerySet[Any],
    reach: int,
    after: Cursor | None = None,
    before: Cursor | None = None,
    size: int,
    accepts: Callable[[Any], bool] | None = None,
    seconds: float,
) -> Page:
    """Return a page of ``rows`` for a filter without an index, by scanning the rows of ``among``.

    A step scans ``reach`` rows, and steps repeat for ``seconds``. With ``accepts``, only rows that
    pass this function count. ``Page.stopped`` is set if the scan ended before the page was full.
    """
    deadline = monotonic() + seconds
    search = partial(scan_in_bounded_ranges, rows, segments, among=among, reach=reach)
    # One extra row shows whether another page follows. ``accepts`` may reject any number of rows.
    batch_size = MAX_BATCH if accepts else size + 1

    def find(start: Cursor | None, *, backwards: bool) -> tuple[list[Any], Cursor | None]:
        """Return up to ``size + 1`` entries, and where the scan stopped if its time ran out."""
        entries: list[tuple[int, Any]] = []
        for cursor, row in search(start, backwards=backwards, size=batch_size):
            if row is not None and (accepts is None or accepts(row)):
                entries.append((cursor.segment, row))
            if len(entries) > size:
                break
            # The time is checked between two ranges, and after each row if ``accepts`` filters
            # them.
            if (row is None or accepts) and monotonic() >= deadline:
                return entries, cursor
        return entries, None

    if before is not None:
        entries, end = find(before, backwards=True)
        if len(entries) > size:
            return _build_page(entries[size - 1 :: -1], segments, has_newer=True, has_older=True)
        if end is not None:  # the search stopped before it reached the first page
            page = _build_page(entries[::-1], segments, has_newer=True, has_older=True)
            return page._replace(newer=end.encode(), older=page.older or end.encode())
        # The scan has reached the top of the list, so show the first page whole.
    entries, end = find(after, backwards=False)
    page = _build_page(
        entries[:size], segments, has_newer=after is not None, has_older=len(entries) > size
    )
    return page if end is None else page._replace(older=end.encode(), stopped=end)


def scan_in_bounded_ranges(
    rows: QuerySet[Any],
    segments: Sequence[Segment],
    start: Cursor | None,
    *,
    backwards: bool,
    among: QuerySet[Any],
    reach: int,
    size: int,
) -> Iterator[tuple[Cursor, Any]]:
    """Yield a cursor and a row for each of ``rows`` after ``start``, reading ``size`` at a time.

    No statement scans more than ``reach`` rows of ``among``. Between two such ranges, this yields
    the cursor with ``None`` for the row, so that the caller can stop there.
    """
    while True:
        limited_segments, end = _limit_segments_to_scan_range(
            among, segments, start, backwards=backwards, reach=reach
        )
        cursor = None
        while entries := _read_rows_after_cursor(
            rows, limited_segments, cursor, backwards=backwards, maximum=size
        ):
            for segment_index, row in entries:
                cursor = Cursor(
                    segment_index,
                    tuple(getattr(row, name) for name in limited_segments[segment_index].columns),
                )
                yield cursor, row
            if len(entries) < size:
                break
        if end is None:
            return
        yield end, None
        start = end


def _limit_segments_to_scan_range(
    rows: QuerySet[Any],
    segments: Sequence[Segment],
    start: Cursor | None,
    *,
    backwards: bool,
    reach: int,
) -> tuple[list[Segment], Cursor | None]:
    """Return copies of the segments that select only the next range of rows after ``start``.

    The range ends in the first segment that has more than ``reach`` rows left, after ``reach`` of
    them. Shorter segments before that one are included whole. Also returns a cursor for the end of
    the range, or ``None`` if no more rows follow.
    """
    # Each segment selects nothing until the loop below finds that the range reaches into it.
    limited_segments = [replace(segment, condition=Q(pk__in=())) for segment in segments]
    first_index = 0 if start is None else start.segment
    for segment_index in (
        range(first_index, -1, -1) if backwards else range(first_index, len(segments))
    ):
        segment = segments[segment_index]
        condition = segment.condition
        after_key = partial(_after_key_condition, rows, segment, backwards=backwards)
        if start is not None and segment_index == first_index:
            condition &= after_key(start.values)
        ordered = rows.filter(condition).order_by(*segment.order_by_columns(backwards=backwards))
        with force_indexes(rows, segment):
            end = _read_last_sort_key(ordered[:reach], segment, backwards=backwards)
            has_more = end and ordered.filter(after_key(end)).values("pk").first()
        if has_more:
            limited_segments[segment_index] = replace(
                segment, condition=condition & after_key(end, negated=True)
            )
            return limited_segments, Cursor(segment_index, end)
        limited_segments[segment_index] = replace(segment, condition=condition)
    return limited_segments, None


def _after_key_condition(
    rows: QuerySet[Any],
    segment: Segment,
    values: Sequence[object],
    *,
    backwards: bool,
    negated: bool = False,
) -> Q:
    """Return a condition for the rows after the sort key ``values``.

    With ``negated``, it selects all other rows. The database can use an index for either form.
    """
    # MySQL uses indexes poorly for comparisons of rows, so it gets one condition for each column.
    # The rows that are not after the key are those before it, and the key's own row.
    if load_database_backend(rows.db).is_stepwise:
        any_condition = reduce(
            or_, segment.iter_conditions_after(values, backwards=backwards != negated)
        )
        if negated:
            return any_condition | Q(**dict(zip(segment.columns, values, strict=True)))
        return any_condition
    is_descending = segment.descending != backwards
    after_lookup, up_to_lookup = (
        (LessThan, GreaterThanOrEqual) if is_descending else (GreaterThan, LessThanOrEqual)
    )
    return Q(
        (up_to_lookup if negated else after_lookup)(
            _sql_row_value(*segment.columns), _sql_row_value(*map(Value, values))
        )
    )


def _read_last_sort_key(
    rows: QuerySet[Any], segment: Segment, *, backwards: bool
) -> tuple[Any, ...]:
    """Return the sort key of the last row of a sliced queryset, or ``()`` if it is empty.

    ``QuerySet.last()`` does not work on slices.
    """
    try:
        inner_sql, params = rows.values(*segment.columns).query.get_compiler(rows.db).as_sql()
    except EmptyResultSet:
        return ()
    # Reverse the slice's order, so that its last row comes first.
    direction = "ASC" if segment.descending != backwards else "DESC"
    order = ", ".join(f"{column} {direction}" for column in segment.columns)
    sql = f"SELECT * FROM ({inner_sql}) AS reached ORDER BY {order} LIMIT 1"  # noqa: S608 - no values
    return tuple(getattr(row, name) for row in rows.raw(sql, params) for name in segment.columns)


def _sql_row_value(*parts: object) -> Func:
    """Return the SQL row value ``(a, b, ...)``, which a database can compare using an index."""
    return Func(*parts, function="", output_field=Field())


def iter_row_batches(rows: QuerySet[Any], segment: Segment, *, size: int) -> Iterator[list[Any]]:
    """Yield the ``rows`` that meet ``segment``'s condition, in its order, in lists of ``size``.

    Each read starts at a key in the index, so rows that have left the segment cause no gap. A row
    whose key changes meanwhile may come again.
    """
    start = None
    while entries := _read_rows_after_cursor(rows, [segment], start, backwards=False, maximum=size):
        yield [row for _segment_index, row in entries]
        if len(entries) < size:
            return
        last = entries[-1][1]
        start = Cursor(0, tuple(getattr(last, column) for column in segment.columns))


def _read_rows_after_cursor(
    rows: QuerySet[Any],
    segments: Sequence[Segment],
    start: Cursor | None,
    *,
    backwards: bool,
    maximum: int,
) -> list[tuple[int, Any]]:
    """Return up to ``maximum`` rows after the cursor ``start``.

    Each row is paired with the index of its segment.
    """
    entries: list[tuple[int, Any]] = []
    for segment_index, condition, fixed_columns in _iter_conditions_after_cursor(
        segments, start, backwards=backwards
    ):
        order = segments[segment_index].order_by_columns(backwards=backwards)
        ordered = order_by_index(rows.filter(condition), order, constant=fixed_columns)
        remaining = maximum - len(entries)
        with force_indexes(rows, segments[segment_index]):
            entries.extend((segment_index, row) for row in ordered[:remaining])
        if len(entries) >= maximum:
            break
    return entries


def _iter_conditions_after_cursor(
    segments: Sequence[Segment], start: Cursor | None, *, backwards: bool
) -> Iterator[tuple[int, Q, int]]:
    """Yield the queries that together select the rows after ``start``.

    Each query is a segment's index, a condition, and the number of columns that it keeps constant.
    """
    indexes = range(len(segments))
    for segment_index in reversed(indexes) if backwards else indexes:
        segment = segments[segment_index]
        if start is None:
            yield segment_index, segment.condition, 0
        elif segment_index == start.segment:
            for after_cursor in segment.iter_conditions_after(start.values, backwards=backwards):
                # All terms of this condition but the last are equalities.
                constant_columns = len(after_cursor) - 1
                yield segment_index, segment.condition & after_cursor, constant_columns
        # This segment lies wholly beyond the cursor, in the direction of the read.
        elif (segment_index < start.segment) is backwards:
            yield segment_index, segment.condition, 0


def _build_page(
    entries: list[tuple[int, Any]], segments: Sequence[Segment], *, has_newer: bool, has_older: bool
) -> Page:
    def encode_cursor(entry: tuple[int, Any]) -> str:
        segment_index, row = entry
        values = (getattr(row, column) for column in segments[segment_index].columns)
        return Cursor(segment_index, tuple(values)).encode()

    return Page(
        rows=[row for _segment_index, row in entries],
        newer=encode_cursor(entries[0]) if has_newer and entries else None,
        older=encode_cursor(entries[-1]) if has_older and entries else None,
    )
