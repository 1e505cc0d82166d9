"""The parts that models share: a base class, and JSON columns that read as the expected type.

A row may have been edited outside Backwave. A value of another type reads as empty, so that pages
and pumps need no check of their own.
"""

from collections.abc import Callable, Sequence
from typing import Any

from django.core.checks import CheckMessage
from django.db import models
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.models.expressions import Col, Expression

from backwave_django.core.strings import dict_or_empty, strings_in_list


class _CoercingJSONField(models.JSONField):
    """A JSON column whose value is coerced to the expected type when it is read.

    ``coerce`` does the conversion. Nested values are not checked.
    """

    coerce: Callable[[object], Any]

    def from_db_value(
        self, value: str | None, expression: Expression, connection: BaseDatabaseWrapper
    ) -> Any:
        """Return the stored JSON, or an empty dict or list if it has the wrong type."""
        decoded = super().from_db_value(value, expression, connection)
        # Only the whole column is coerced. A lookup of one key inside it may have any type.
        return type(self).coerce(decoded) if isinstance(expression, Col) else decoded

    def deconstruct(self) -> tuple[str, str, Sequence[Any], dict[str, Any]]:
        """Describe this field as a plain ``JSONField``.

        That way, migrations do not import Backwave's code.
        """
        name, _path, args, kwargs = super().deconstruct()
        return name, "django.db.models.JSONField", args, kwargs


class JSONDictField(_CoercingJSONField):
    """A JSON column that always reads as a dict."""

    coerce = staticmethod(dict_or_empty)


class JSONNameListField(_CoercingJSONField):
    """A JSON column that always reads as a list of names."""

    coerce = staticmethod(strings_in_list)


class PartiallyIndexedModel(models.Model):
    """A base class for models with partial indexes.

    MySQL has no partial indexes, so a migration creates substitutes there.
    """

    class Meta:
        abstract = True

    @classmethod
    def check(cls, **kwargs: Any) -> list[CheckMessage]:
        """Run Django's model checks, without the warnings about partial indexes."""
        ignored = {"models.W036", "models.W037"}
        return [message for message in super().check(**kwargs) if message.id not in ignored]


class PartialUniqueConstraint(models.UniqueConstraint):
    """A conditional unique constraint that MySQL can skip on a model with database defaults.

    If such a table is made without migrations, Django would send the string "None" to MySQL as SQL.
    """

    def create_sql(self, model: Any, schema_editor: Any) -> Any:
        """Return the constraint's SQL, or a no-op where the database has no partial indexes."""
        return super().create_sql(model, schema_editor) or "DO 0"

    def deconstruct(self) -> tuple[str, Sequence[Any], dict[str, Any]]:
        """Describe this constraint as a plain ``UniqueConstraint``.

        That way, migrations do not import Backwave's code.
        """
        _path, args, kwargs = super().deconstruct()
        return "django.db.models.UniqueConstraint", args, kwargs
