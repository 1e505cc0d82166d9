"""Keyset pagination: pages start at the key of a row, never at an offset.

A list is one or more segments, shown one after the other; each walks one index in one direction.
A page is read in at most one statement per column of the order, each of which starts right at
the cursor's place in the index, so that the hundredth page costs what the first one does.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial, reduce
from operator import or_
from time import monotonic  # noqa: TID251 - A search has a time limit.
from typing import Any, Final, NamedTuple

from django.core import signing
from django.core.exceptions import EmptyResultSet, FieldDoesNotExist, ValidationError
from django.db.models import Field, Func, Model, Q, QuerySet, Value
from django.db.models.lookups import GreaterThan, GreaterThanOrEqual, LessThan, LessThanOrEqual
from msgspec import Struct, field
from msgspec.structs import replace

from backwave_django.core.bounds import MAX_BATCH
from backwave_django.store import load_database

_SALT: Final = "backwave.cursor"


class Segment(Struct, frozen=True, kw_only=True):
    """A part of a paged list: the rows that ``condition`` selects, ordered by ``columns``.

    The last column is unique, and no column is null in any of the rows.
    """

    columns: tuple[str, ...]
    descending: bool = False
    condition: Q = field(default_factory=Q)

    def order(self, *, backwards: bool) -> list[str]:
        """Return the columns as ``order_by`` takes them."""
        sign = "-" if self.descending != backwards else ""
        return [f"{sign}{column}" for column in self.columns]

    def beyond(self, values: Sequence[object], *, backwards: bool) -> Iterator[Q]:
        """Yield conditions that together select the rows after ``values``, the nearest first."""
        than = "lt" if self.descending != backwards else "gt"
        for last in reversed(range(len(self.columns))):
            same = dict(zip(self.columns[:last], values, strict=False))
            yield Q(**same, **{f"{self.columns[last]}__{than}": values[last]})


class Cursor(NamedTuple):
    """A position in a paged list: the sort key (``values``) of a row, and its segment's index."""

    segment: int
    values: tuple[Any, ...]

    def encode(self) -> str:
        """Return the cursor as text for a URL. It is signed, so that users cannot change it."""
        return signing.dumps([self.segment, *map(str, self.values)], salt=_SALT)

    @classmethod
    def decode(cls, text: str, *, model: type[Model], segments: Sequence[Segment]) -> Cursor | None:
        """Return the cursor in a text from ``encode``, or ``None`` for any other text."""
        try:
            number, *values = signing.loads(text, salt=_SALT)
            columns = segments[number].columns
            fields = [_field(model, column) for column in columns]
            pairs = zip(fields, values, strict=True)
            return cls(number, tuple(each.to_python(value) for each, value in pairs))
        except (signing.BadSignature, LookupError, ValueError, ValidationError, FieldDoesNotExist):
            return None


def _field(model: type[Model], column: str) -> Field[Any, Any]:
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
        found = _walk(rows, segments, before, backwards=True, maximum=size + 1)
        if len(found) > size:
            return _page(found[size - 1 :: -1], segments, newer=True, older=True)
        # Fewer rows than a page are left up there: show the first page whole.
    found = _walk(rows, segments, after, backwards=False, maximum=size + 1)
    return _page(found[:size], segments, newer=after is not None, older=len(found) > size)


def search_page(  # noqa: C901 - Both directions share the inner function.
    rows: QuerySet[Any],
    segments: Sequence[Segment],
    *,
    among: QuerySet[Any],
    reach: int,
    after: Cursor | None = None,
    before: Cursor | None = None,
    size: int,
    accepts: Callable[[Any], bool] | None = None,
    seconds: float = 0,
) -> Page:
    """Return a page of ``rows`` for a filter without an index, by scanning the rows of ``among``.

    A step scans ``reach`` rows. With ``accepts``, only rows that pass this function count, and
    steps repeat for ``seconds``. ``Page.stopped`` is set if the scan ended before the page was
    full.
    """
    until = monotonic() + seconds
    search = partial(scan, rows, segments, among=among, reach=reach)
    step = MAX_BATCH if accepts else size + 1

    def find(start: Cursor | None, *, backwards: bool) -> tuple[list[Any], Cursor | None]:
        found: list[tuple[int, Any]] = []
        for place, row in search(start, backwards=backwards, size=step):
            if row is not None and (accepts is None or accepts(row)):
                found.append((place.segment, row))
            if len(found) > size:
                break
            if (row is None or accepts) and monotonic() >= until:
                return found, place
        return found, None

    if before is not None:
        found, end = find(before, backwards=True)
        if len(found) > size:
            return _page(found[size - 1 :: -1], segments, newer=True, older=True)
        if end is not None:  # the search stopped before it reached the first page
            page = _page(found[::-1], segments, newer=True, older=True)
            return page._replace(newer=end.encode(), older=page.older or end.encode())
    found, end = find(after, backwards=False)
    page = _page(found[:size], segments, newer=after is not None, older=len(found) > size)
    return page if end is None else page._replace(older=end.encode(), stopped=end)


def scan(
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
        parts, end = _within(among, segments, start, backwards=backwards, reach=reach)
        place = None
        while found := _walk(rows, parts, place, backwards=backwards, maximum=size):
            for number, row in found:
                place = Cursor(number, tuple(getattr(row, name) for name in parts[number].columns))
                yield place, row
            if len(found) < size:
                break
        if end is None:
            return
        yield (start := end), None


def _within(
    rows: QuerySet[Any],
    segments: Sequence[Segment],
    start: Cursor | None,
    *,
    backwards: bool,
    reach: int,
) -> tuple[list[Segment], Cursor | None]:
    """Limit a list's segments to the next ``reach`` rows. Also return a cursor if more follow."""
    parts = [replace(segment, condition=Q(pk__in=())) for segment in segments]
    first = 0 if start is None else start.segment
    for number in range(first, -1, -1) if backwards else range(first, len(segments)):
        segment = segments[number]
        condition = segment.condition
        past = partial(_past, rows, segment, backwards=backwards)
        if start is not None and number == first:
            condition &= past(start.values)
        ordered = rows.filter(condition).order_by(*segment.order(backwards=backwards))
        end = _last_of(ordered[:reach], segment, backwards=backwards)
        if end and ordered.filter(past(end)).values("pk").first():
            parts[number] = replace(segment, condition=condition & past(end, negated=True))
            return parts, Cursor(number, end)
        parts[number] = replace(segment, condition=condition)
    return parts, None


def _past(
    rows: QuerySet[Any],
    segment: Segment,
    values: Sequence[object],
    *,
    backwards: bool,
    negated: bool = False,
) -> Q:
    """Return an indexable ``Q`` for the rows after the key ``values``, or ``negated`` the rest."""
    if load_database(rows.db).is_stepwise:
        either = reduce(or_, segment.beyond(values, backwards=backwards != negated))
        return either | Q(**dict(zip(segment.columns, values, strict=True))) if negated else either
    down = segment.descending != backwards
    past, up_to = (LessThan, GreaterThanOrEqual) if down else (GreaterThan, LessThanOrEqual)
    return Q((up_to if negated else past)(_row(*segment.columns), _row(*map(Value, values))))


def _last_of(rows: QuerySet[Any], segment: Segment, *, backwards: bool) -> tuple[Any, ...]:
    """Return the sort key of a sliced queryset's last row, or ``()``. ``last()`` refuses slices."""
    try:
        inner, values = rows.values(*segment.columns).query.get_compiler(rows.db).as_sql()
    except EmptyResultSet:
        return ()
    way = "ASC" if segment.descending != backwards else "DESC"
    order = ", ".join(f"{column} {way}" for column in segment.columns)
    text = f"SELECT * FROM ({inner}) AS reached ORDER BY {order} LIMIT 1"  # noqa: S608 - no values
    return tuple(getattr(row, name) for row in rows.raw(text, values) for name in segment.columns)


def _row(*parts: object) -> Func:
    """Return the SQL row value ``(a, b, ...)``, which a database can compare using an index."""
    return Func(*parts, function="", output_field=Field())


def walk(rows: QuerySet[Any], segment: Segment, *, size: int) -> Iterator[list[Any]]:
    """Yield the ``rows`` that meet ``segment``'s condition, in its order, in lists of ``size``.

    Each read starts at a key in the index, so rows that have left the segment cause no gap. A row
    whose key changes meanwhile may come again.
    """
    start = None
    while found := _walk(rows, [segment], start, backwards=False, maximum=size):
        yield [row for _number, row in found]
        if len(found) < size:
            return
        last = found[-1][1]
        start = Cursor(0, tuple(getattr(last, column) for column in segment.columns))


def _walk(
    rows: QuerySet[Any],
    segments: Sequence[Segment],
    start: Cursor | None,
    *,
    backwards: bool,
    maximum: int,
) -> list[tuple[int, Any]]:
    """Return up to ``maximum`` rows after the cursor ``start``, each with its segment's index."""
    found: list[tuple[int, Any]] = []
    for number, condition, fixed in _stretches(segments, start, backwards=backwards):
        order = segments[number].order(backwards=backwards)
        if load_database(rows.db).is_stepwise:  # It sorts if the order names a constant column.
            order = order[fixed:]
        left = maximum - len(found)
        found.extend((number, row) for row in rows.filter(condition).order_by(*order)[:left])
        if len(found) >= maximum:
            break
    return found


def _stretches(
    segments: Sequence[Segment], start: Cursor | None, *, backwards: bool
) -> Iterator[tuple[int, Q, int]]:
    """Yield the queries for the rows after ``start``: segment index, condition, fixed columns."""
    numbers = range(len(segments))
    for number in reversed(numbers) if backwards else numbers:
        segment = segments[number]
        if start is None:
            yield number, segment.condition, 0
        elif number == start.segment:
            for beyond in segment.beyond(start.values, backwards=backwards):
                yield number, segment.condition & beyond, len(beyond) - 1
        elif (number < start.segment) is backwards:
            yield number, segment.condition, 0


def _page(
    found: list[tuple[int, Any]], segments: Sequence[Segment], *, newer: bool, older: bool
) -> Page:
    def cursor(place: tuple[int, Any]) -> str:
        number, row = place
        values = (getattr(row, column) for column in segments[number].columns)
        return Cursor(number, tuple(values)).encode()

    return Page(
        rows=[row for _number, row in found],
        newer=cursor(found[0]) if newer and found else None,
        older=cursor(found[-1]) if older and found else None,
    )
