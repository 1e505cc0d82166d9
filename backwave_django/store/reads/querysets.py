"""Expressions and querysets that differ between databases."""

import json
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager, nullcontext
from typing import Any, Final
from uuid import UUID

from django.db import connections, transaction
from django.db.models import Func, Model, QuerySet, TextField, Value
from django.db.models.expressions import RawSQL
from django.db.models.fields.json import KeyTextTransform
from django.db.models.functions import Cast, Coalesce, Collate

from backwave_django.conf import get_config
from backwave_django.core.errors import InvalidOption
from backwave_django.models import Dependency, Job
from backwave_django.store import default_store, load_database_backend
from backwave_django.store.enqueue.dependencies import ancestors_of
from backwave_django.store.opening import connection


class _NonNumericJSONKey(str):
    """A tag name that ``int()`` refuses to convert.

    Django would otherwise read a numeric name as an index into a JSON array.
    """

    __slots__ = ()

    def __int__(self) -> int:
        raise ValueError(self)


def tag_value(name: str, *, text: str) -> Func:
    """Return a job's tag as a string that compares exactly. ``text`` is the filter, for errors."""
    db_connection = connection()
    key = KeyTextTransform(name, "tags")
    key.key_name = _NonNumericJSONKey(name)
    value: Func = Cast(key, TextField())
    if getattr(db_connection, "mysql_is_mariadb", False):
        # MariaDB compares the names in JSON as they are spelt. Django's lookup escapes letters
        # outside ASCII, but our stored tags mostly do not, so both spellings are tried.
        if name.startswith("-"):
            raise InvalidOption("tag", text, "MariaDB cannot find a name that begins with a hyphen")
        path = Value(f"$.{json.dumps(name, ensure_ascii=False)}")
        unescaped_lookup = Func(
            "tags",
            path,
            template="JSON_UNQUOTE(JSON_EXTRACT(%(expressions)s))",
            output_field=TextField(),
        )
        value = Cast(Coalesce(value, Cast(unescaped_lookup, TextField())), TextField())
    collation = load_database_backend(db_connection.alias).exact_collation(db_connection)
    return Collate(value, collation) if collation else value


@contextmanager
def stream_rows(rows: QuerySet[Any, Any]) -> Iterator[Iterator[Any]]:
    """Yield an iterator over many rows.

    Outside a transaction, PostgreSQL's cursor would stay in a session that a pooler passes on.
    """
    is_postgresql = connections[rows.db].vendor == "postgresql"
    with transaction.atomic(using=rows.db) if is_postgresql else nullcontext():
        yield rows.iterator()


# The condition on ``kind`` leaves out the dependencies that come from lines and from gathers.
_SELECT_ANCESTOR_IDS: Final = """
WITH RECURSIVE up(id) AS (
  SELECT d.parent_id FROM {edges} d WHERE d.child_id = %s
    AND COALESCE(d.kind, 'inherited') = 'inherited'
  UNION SELECT d.parent_id FROM {edges} d JOIN up ON d.child_id = up.id
    AND COALESCE(d.kind, 'inherited') = 'inherited')
SELECT up.id FROM up
"""


def ancestor_ids(job_id: UUID) -> RawSQL | Collection[UUID]:
    """Return the IDs of a job's ancestors, or a subquery for them."""
    db_connection = connections[get_config().database]
    if load_database_backend(db_connection.alias).is_stepwise:
        return ancestors_of(default_store(), job_id)
    edge_table = db_connection.ops.quote_name(Dependency._meta.db_table)  # noqa: SLF001 - the documented way to a table's name
    db_job_id = Job._meta.get_field("id").get_db_prep_value(job_id, db_connection)  # noqa: SLF001 - _meta is public.
    return RawSQL(_SELECT_ANCESTOR_IDS.format(edges=edge_table), [db_job_id])  # noqa: S611 - no text but a table's name


def order_by_index[M: Model](
    rows: QuerySet[M], order: Sequence[str], *, constant: int
) -> QuerySet[M]:
    """Order ``rows`` by an index, whose first ``constant`` columns their conditions keep constant.

    MySQL and MariaDB would sort if the order named these columns. The others need them in order to
    choose the index.
    """
    if load_database_backend(rows.db).is_stepwise:
        return rows.order_by(*order[constant:])
    return rows.order_by(*order)
