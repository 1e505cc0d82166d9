"""Migrates an empty database in the way that ``ROUTE`` names, and describes the result exactly."""

import os
from contextlib import suppress
from io import StringIO
from pathlib import Path

from django.conf import settings
from django.core.management import call_command
from django.db import connection

from backwave_django.models import Limit
from backwave_django.monitor.migrations import find_unapplied
from keeper.upgrade import describe_schema, migrate_as_released

#: What introspection leaves out: exact types, defaults, collations, conditions and storage.
DETAILS = {
    "sqlite": [
        """SELECT m.name, c.name, c.type, c.dflt_value, c.pk
           FROM sqlite_master m, pragma_table_xinfo(m.name) c WHERE m.type = 'table'""",
        "SELECT tbl_name, sql FROM sqlite_master WHERE type = 'index' AND sql IS NOT NULL",
    ],
    "postgresql": [
        """SELECT table_name, column_name, data_type, character_maximum_length, column_default,
           is_identity, collation_name FROM information_schema.columns""",
        "SELECT tablename, indexdef FROM pg_indexes",
        """SELECT conrelid::regclass::text, conname, pg_get_constraintdef(oid), convalidated
           FROM pg_constraint WHERE contype <> 'n'""",
        "SELECT relname, reloptions FROM pg_class WHERE relkind = 'r'",
    ],
    "mysql": [
        """SELECT table_name, column_name, column_type, column_default, extra, collation_name
           FROM information_schema.columns WHERE table_schema = DATABASE()""",
        """SELECT table_name, engine, table_collation
           FROM information_schema.tables WHERE table_schema = DATABASE()""",
        """SELECT t.table_name, c.constraint_name, c.check_clause
           FROM information_schema.check_constraints c
           JOIN information_schema.table_constraints t USING (constraint_schema, constraint_name)
           WHERE constraint_schema = DATABASE()""",
        "SELECT 'backwave_lock', count(*) FROM backwave_lock",
    ],
}
#: A project's data migration, written when 0007 was Backwave's last one.
PROJECT_MIGRATION = """
from django.db import migrations

def count_jobs(apps, editor):
    assert apps.get_model("backwave", "Job").objects.count() == 0

class Migration(migrations.Migration):
    dependencies = [("backwave", "0007_queue_defaults")]
    operations = [migrations.RunPython(count_jobs, migrations.RunPython.noop)]
"""


def migrate(*target):
    output = StringIO()
    call_command("migrate", *target, stdout=output, no_color=True)
    return output.getvalue()


def migrate_with_interruptions():
    """Interrupt ``migrate`` once before each write that no transaction covers, and run it again."""
    seen = set()

    def interrupt(execute, sql, params, many, context):
        is_record = sql.startswith("INSERT") and "django_migrations" in sql
        statement = ".".join(params[:2]) if is_record else sql
        is_ours = "backwave" in statement and not sql.lstrip().startswith(("SELECT", "PRAGMA"))
        if is_ours and statement not in seen and not connection.in_atomic_block:
            seen.add(statement)
            raise KeyboardInterrupt
        return execute(sql, params, many, context)

    while find_unapplied(connection):
        with connection.execute_wrapper(interrupt), suppress(KeyboardInterrupt):
            migrate("backwave")
    assert "backwave.0049_index_of_job_types" in seen


def describe():
    yield from describe_schema()
    with connection.cursor() as cursor:
        for query in DETAILS[connection.vendor]:
            cursor.execute(query)
            yield from (repr(row) for row in cursor.fetchall() if row[0].startswith("backwave_"))
    yield repr(list(Limit.objects.values()))


def main():
    Path("project_migrations").mkdir()
    Path("project_migrations/__init__.py").touch()
    Path("project_migrations/0001_initial.py").write_text(PROJECT_MIGRATION)
    settings.MIGRATION_MODULES = {"keeper": "project_migrations"}
    route = os.environ["ROUTE"]
    if route == "upgraded":
        migrate_as_released("0001_initial")
    elif route == "interrupted":
        # No earlier migration was released for MySQL.
        migrate_as_released("0030_notices" if connection.vendor == "mysql" else "0001_initial")
        migrate_with_interruptions()
    elif route == "rolled back":
        migrate()
        migrate("backwave", "0037")
        assert find_unapplied(connection)[0] == "0038_strict_rates"
    output = migrate()
    assert ("Applying backwave.0000_squashed" in output) == (route == "fresh"), output
    assert find_unapplied(connection) == []
    Path("schema.txt").write_text("".join(f"{line}\n" for line in sorted(describe())))
