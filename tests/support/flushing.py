"""A faster replacement for ``flush``, which empties the database after a test.

Only tables that have rows are emptied. Content types and permissions, which ``flush`` deletes and
recreates, are kept. ``tests/release/projects`` runs Django's own ``flush``.
"""

from contextlib import ExitStack
from functools import cache

from django.db import connections, transaction
from django.db.backends.base.base import BaseDatabaseWrapper
from django.test import TransactionTestCase

MADE_BY_MIGRATIONS = {"django_content_type", "auth_permission"}
# TRUNCATE makes a new file for each index, which takes longer than most tests. It is only for
# tables whose size or statistics would change the plans of the next test.
_SELECT_TABLES_TO_TRUNCATE = """
SELECT oid::regclass::text FROM pg_class
WHERE oid = ANY (%s::regclass[]) AND (reltuples >= 0 OR pg_relation_size(oid) > 4 * 8192)
"""


def empty_databases(case: TransactionTestCase) -> None:
    """Empty the databases that ``case`` uses. This replaces its ``_fixture_teardown``."""
    for alias in case._databases_names(include_mirrors=False):  # type: ignore[attr-defined]
        empty_database(connections[alias])


def empty_database(connection: BaseDatabaseWrapper) -> None:
    """Delete all rows, except those that migrations created."""
    tables = non_empty_tables(connection)
    if connection.vendor == "mysql":
        # Deleted rows stay in unique indexes for a while. The next test has the same keys, and an
        # insert that meets such an entry locks the gap beside it.
        truncated = {name for name in tables if name.startswith(("backwave_", "auth_group"))}
        with connection.cursor() as cursor, connection.constraint_checks_disabled():
            for name in {"backwave_lease", *truncated}:
                cursor.execute(f"TRUNCATE {name}")
        tables = [name for name in tables if name not in truncated]
    if not tables:
        return
    names = [connection.ops.quote_name(name) for name in tables]
    with (
        transaction.atomic(using=connection.alias),
        connection.cursor() as cursor,
        ExitStack() as stack,
    ):
        if connection.vendor == "postgresql":
            cursor.execute(_SELECT_TABLES_TO_TRUNCATE, [tables])
            tables_to_truncate = ", ".join(name for (name,) in cursor.fetchall())
            truncation = [f"TRUNCATE {tables_to_truncate} CASCADE"] if tables_to_truncate else []
            cursor.execute("; ".join([*truncation, *(f"DELETE FROM {name}" for name in names)]))  # noqa: S608 - our own tables
        else:
            if connection.vendor == "mysql":  # It checks foreign keys row by row.
                stack.enter_context(connection.constraint_checks_disabled())
            for name in names:
                cursor.execute(f"DELETE FROM {name}")  # noqa: S608 - our own tables


def non_empty_tables(connection: BaseDatabaseWrapper) -> list[str]:
    query = " UNION ALL ".join(
        f"SELECT '{name}' WHERE EXISTS (SELECT 1 FROM {connection.ops.quote_name(name)})"  # noqa: S608 - our own tables
        for name in _model_tables(connection.alias)
    )
    with connection.cursor() as cursor:
        cursor.execute(query)
        return [name for (name,) in cursor.fetchall()]


@cache
def _model_tables(alias: str) -> tuple[str, ...]:
    """Return the tables to empty. The test database must exist already."""
    names = connections[alias].introspection.django_table_names(
        only_existing=True, include_views=False
    )
    return tuple(sorted({*names} - MADE_BY_MIGRATIONS))
