"""Emptying the tables between two rounds of a race."""

from django.db import connection


def clear_tables() -> None:
    with connection.cursor() as cursor:
        for table in reversed(connection.introspection.table_names(cursor)):
            # A migration has made the rows of MySQL's table of locks, and later tests need them.
            if table.startswith("backwave_") and table != "backwave_lock":
                cursor.execute(f"DELETE FROM {table}")  # noqa: S608 - a name of ours
