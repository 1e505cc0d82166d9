"""Checks the queryset that ``each`` returns, and reads its rows."""

from collections.abc import Iterable
from datetime import UTC, date, datetime
from functools import cached_property
from typing import Any, Final, NamedTuple

from django.conf import settings
from django.core.exceptions import FieldError
from django.db import connections, models
from django.db.models import F, Q, QuerySet
from django.db.models.expressions import CombinedExpression
from django.utils import timezone

from backwave_django.core.errors import InvalidOption
from backwave_django.core.schedules.row_runs import SECONDS_PER_DAY, to_instant, to_seconds
from backwave_django.jobs.each.options import RowOptions
from backwave_django.jobs.runtime.carried import import_tenants_module

#: The rows for which one transaction writes the entries and the jobs.
PAGE_SIZE: Final = 2_000
_EPOCH_DAY: Final = date(1970, 1, 1).toordinal()

#: A row's primary key, its ``fields``, and then its zone and its ``at``, if the schedule has those.
type Row = tuple[Any, ...]


class Position(NamedTuple):
    """Where a page begins: after the row ``pk`` among those of this ``at``, or after all those."""

    at: date | None = None
    pk: object = None


class Rows:
    """The queryset of a schedule, on the database for writing unless it names another.

    Raises ``InvalidOption`` for a queryset that a schedule cannot follow.
    """

    def __init__(self, queryset: object, options: RowOptions) -> None:
        rows = _check_queryset(queryset)
        self.model: Final[type[models.Model]] = rows.model
        self.label: Final = rows.model._meta.label_lower  # noqa: SLF001 - documented
        self._options = options
        #: The model's field that ``at`` names. An annotation has none.
        self.at_field: models.Field[Any, Any] | None = None
        self.has_dates = False
        for name in options.fields:
            _resolve(rows, "fields", name)
        if options.zone_field:
            _resolve(rows, "timezone", options.zone_field)
        if options.at:
            self._check_at(_resolve(rows, "at", options.at), vendor=connections[rows.db].vendor)
        if not rows.query.standard_ordering:  # ``order_by`` does not undo a ``reverse``.
            rows = rows.reverse()
        self._rows = rows.using(rows.select_for_update().db).prefetch_related(None).order_by()
        self._columns = ("pk", *options.fields, *filter(None, (options.zone_field, options.at)))

    def _check_at(self, column: Any, *, vendor: str) -> None:
        at = self._options.at
        self.at_field = getattr(column, "target", None)
        kind = getattr(column.output_field, "output_field", None) or column.output_field
        if not isinstance(kind, models.DateField):
            raise InvalidOption("at", at, "must name a DateTimeField or a DateField")
        if kind.auto_now:
            hint = "has auto_now, so each save would give a new run: use a field that you set"
            raise InvalidOption("at", at, hint)
        self.has_dates = not isinstance(kind, models.DateTimeField)
        if vendor == "sqlite" and not self.has_dates and _shifts_a_date(column):
            # Django's sum is then the text of a date. It lacks the hours, and equals no datetime.
            hint = (
                "adds a duration to a date, which SQLite cannot compare: keep it a date with "
                "Cast(..., DateField()), and shift it with after="
            )
            raise InvalidOption("at", at, hint)
        if self._options.zone_field and not self.has_dates:
            hint = f"changes nothing for the datetime {at!r}: remove it, and use ctx.only_during"
            raise InvalidOption("timezone", F(self._options.zone_field), hint)

    def seconds_of(self, row: Row) -> int | None:
        """Return a row's ``at``."""
        value = row[-1]
        if value is None:
            return None
        if self.has_dates:
            return int(value.toordinal() - _EPOCH_DAY) * SECONDS_PER_DAY
        if value.tzinfo is None:
            value = value.replace(tzinfo=timezone.get_default_timezone())
        return to_seconds(value)

    def zone_of(self, row: Row) -> object:
        """Return what a row has for its zone, or ``None``."""
        return row[1 + len(self._options.fields)] if self._options.zone_field else None

    def list_zones(self) -> list[object]:
        """Return the distinct values of the zone's field."""
        name = self._options.zone_field
        # At its own time, a zone may have rows that this queryset lacks.
        rows = self._drop_filters() if self._options.takes_time else self._rows
        # A field may turn both NULL and an empty string into ``None``.
        return list(dict.fromkeys(rows.values_list(name, flat=True).distinct()))

    def _drop_filters(self) -> QuerySet[Any]:
        """Return the model's rows, with their zones."""
        rows = self._rows.all()
        if self._options.zone_field not in rows.query.annotations:
            return self.model._base_manager.using(rows.db).order_by()  # noqa: SLF001 - documented
        rows.query.clear_where()
        return rows

    def _filter_by_zone(self, zone: object) -> QuerySet[Any]:
        name = self._options.zone_field
        if not name:
            return self._rows
        has_zone = Q((name, zone))
        if zone is None:  # django-timezone-field looks ``None`` up as an empty string.
            has_zone |= Q((f"{name}__isnull", True))
        return self._rows.filter(has_zone)

    def find(self, pks: Iterable[object]) -> list[Row]:
        """Return those of these rows that are in the queryset."""
        return list(self._rows.filter(pk__in=list(pks)).values_list(*self._columns))

    def read_zone(self, zone: object, start: Position) -> tuple[list[Row], Position | None]:
        """Return a page of the rows that have this zone, and where the next page begins."""
        rows = self._filter_by_zone(zone)
        if start.pk is not None:
            rows = rows.filter(pk__gt=start.pk)
        page = list(rows.order_by("pk").values_list(*self._columns)[:PAGE_SIZE])
        return page, Position(pk=page[-1][0]) if len(page) == PAGE_SIZE else None

    def read_span(
        self, after: int, until: int, start: Position
    ) -> tuple[list[Row], Position | None]:
        """Return a page of the rows whose ``at`` is above ``after`` and up to ``until``."""
        at = self._options.at
        rows = self._rows.values_list(*self._columns)
        if start.pk is not None:
            # With both conditions in one query, each page would sort all rows of one date again.
            page = list(rows.filter(**{at: start.at}, pk__gt=start.pk).order_by("pk")[:PAGE_SIZE])
            return page, Position(start.at, page[-1][0] if len(page) == PAGE_SIZE else None)
        rows = rows.filter(**{f"{at}__lt": self._first_value_above(until)})
        if start.at is None:
            rows = rows.filter(**{f"{at}__gte": self._first_value_above(after)})
        else:
            rows = rows.filter(**{f"{at}__gt": start.at})
        page = list(rows.order_by(at, "pk")[:PAGE_SIZE])
        if len(page) < PAGE_SIZE:
            return page, None
        return page, Position(self._to_parameter(page[-1][-1]), page[-1][0])

    def read_first_above(self, seconds: int, zone: object) -> int | None:
        """Return the lowest ``at`` above ``seconds`` among the rows of a zone."""
        at = self._options.at
        rows = self._filter_by_zone(zone).filter(**{f"{at}__gte": self._first_value_above(seconds)})
        first = rows.order_by(at).values_list(at).first()
        return None if first is None else self.seconds_of(first)

    def _first_value_above(self, seconds: int) -> date | datetime:
        if self.has_dates:
            return date.fromordinal(_EPOCH_DAY + seconds // SECONDS_PER_DAY + 1)
        instant = to_instant(seconds + 1, UTC)
        if settings.USE_TZ and not self._has_naive_annotation:
            return instant
        return self._to_parameter(timezone.make_naive(instant, timezone.get_default_timezone()))

    @cached_property
    def _has_naive_annotation(self) -> bool:
        """Whether ``at`` has no zone, like the sum of a date and a time on PostgreSQL."""
        if self.at_field is not None:
            return False
        at = self._options.at
        values = self._rows.filter(**{f"{at}__isnull": False}).values_list(at, flat=True)
        value = next(iter(values[:1]), None)
        return value is not None and timezone.is_naive(value)

    def _to_parameter(self, value: datetime) -> datetime:
        """Return what the database finds equal to this value of ``at``."""
        if self.has_dates or not settings.USE_TZ or timezone.is_aware(value):
            return value
        return value.replace(tzinfo=connections[self._rows.db].timezone)


def _check_queryset(rows: object) -> QuerySet[Any]:
    if isinstance(rows, models.Manager):
        rows = rows.all()
    if not isinstance(rows, QuerySet):
        hint = "must return a queryset, such as Shop.objects.filter(pk__in=ids)"
        raise InvalidOption("each", type(rows).__name__, hint)
    query, meta = rows.query, rows.model._meta  # noqa: SLF001 - documented
    tenants = import_tenants_module()
    for is_refused, hint in (
        (query.is_sliced, "returns a slice, so rows would come and go by chance: use filter()"),
        (query.combinator, "returns a union, which cannot be filtered: combine querysets with |"),
        (query.distinct_fields, "returns distinct(...) on fields: filter with Exists() instead"),
        (
            query.select_for_update,
            "locks its rows: remove select_for_update(), and lock in the job",
        ),
        (meta.is_composite_pk, "has a composite primary key: follow a model with a single one"),
        (
            tenants
            and tenants.is_per_tenant_model(meta.label_lower)
            and not _is_tenant(rows.model),
            (
                "is in TENANT_APPS, but walks run in the public schema: follow the tenants "
                "themselves, and let each one's job read its rows"
            ),
        ),
    ):
        if is_refused:
            raise InvalidOption("each", meta.label, hint)
    return rows


def _shifts_a_date(column: Any) -> bool:
    """Return whether an expression adds a duration to a date, or subtracts one from it."""
    operands = [
        operand
        for part in column.flatten()
        if isinstance(part, CombinedExpression)
        for operand in part.get_source_expressions()
    ]
    kinds = {operand.output_field.get_internal_type() for operand in operands}
    return {"DateField", "DurationField"} <= kinds


def _is_tenant(model: type[models.Model]) -> bool:
    return model._meta.label_lower == str(getattr(settings, "TENANT_MODEL", "")).lower()  # noqa: SLF001 - documented


def _resolve(rows: QuerySet[Any], option: str, name: str) -> Any:
    """Return the expression for a name, which must have one value for each row."""
    try:
        query = rows.annotate(backwave_column=F(name)).query
    except FieldError as error:
        raise InvalidOption(option, name, f"must name a field or an annotation: {error}") from None
    column: Any = query.annotations["backwave_column"]
    parts = () if column.contains_aggregate else column.flatten()
    for part in parts:
        join: Any = query.alias_map.get(getattr(part, "alias", ""))
        while join is not None and join.parent_alias is not None:
            if join.join_field.one_to_many or join.join_field.many_to_many:
                hint = (
                    "crosses a to-many relation, so a row has several values: follow the related "
                    "model's rows, or annotate one value with Min() or Max()"
                )
                raise InvalidOption(option, name, hint)
            join = query.alias_map[join.parent_alias]
    return column
