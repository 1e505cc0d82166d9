"""Schema changes that are undone after a test, even if they commit its transaction."""

from contextlib import contextmanager

from django.db import connection


@contextmanager
def temporary_schema_change(change, undo):
    """Run one statement before the block, and one after it. Needs ``transactional_db``."""
    with connection.cursor() as cursor:
        cursor.execute(change)
    try:
        yield
    finally:
        with connection.cursor() as cursor:
            cursor.execute(undo)


def without_jobs_table():
    return temporary_schema_change(
        "ALTER TABLE backwave_job RENAME TO elsewhere",
        "ALTER TABLE elsewhere RENAME TO backwave_job",
    )


def analyze(request):
    """Collect planner statistics.

    On SQLite, they are deleted after the test. On MySQL, this commits the transaction.
    """
    if connection.vendor == "sqlite":
        request.addfinalizer(_delete_statistics)
    with connection.cursor() as cursor:
        cursor.execute("ANALYZE TABLE backwave_job" if connection.vendor == "mysql" else "ANALYZE")


def _delete_statistics():
    with connection.cursor() as cursor:
        cursor.execute("DELETE FROM sqlite_stat1")
        cursor.execute("ANALYZE sqlite_master")  # The connection reads the statistics again.


def find_columns_with(text):
    """Return each column, as ``table.column``, in which some row of the database has ``text``."""
    found = set()
    with connection.cursor() as cursor:
        for table in connection.introspection.table_names():
            cursor.execute(f"SELECT * FROM {connection.ops.quote_name(table)}")  # noqa: S608 - names of tables
            names = [column[0] for column in cursor.description]
            for row in cursor.fetchall():
                values = (bytes(each) if isinstance(each, memoryview) else each for each in row)
                found |= {
                    f"{table}.{name}"
                    for name, value in zip(names, values, strict=True)
                    if text in str(value)
                }
    return found
