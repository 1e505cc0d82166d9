"""Changes of tables that end with the test, also where they commit its transaction."""

from contextlib import contextmanager

from django.db import connection


@contextmanager
def changed(change, undo):
    """Run one statement before the block, and one after it. Needs ``transactional_db``."""
    with connection.cursor() as cursor:
        cursor.execute(change)
    try:
        yield
    finally:
        with connection.cursor() as cursor:
            cursor.execute(undo)


def without_jobs_table():
    return changed(
        "ALTER TABLE backwave_job RENAME TO elsewhere",
        "ALTER TABLE elsewhere RENAME TO backwave_job",
    )


def analyze():
    """Give the planner statistics. On MySQL, this commits."""
    with connection.cursor() as cursor:
        cursor.execute("ANALYZE TABLE backwave_job" if connection.vendor == "mysql" else "ANALYZE")
