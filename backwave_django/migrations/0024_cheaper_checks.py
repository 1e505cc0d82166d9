from django.db import migrations

_LIVE = "scheduled,awaiting,leased"
_ENDED = "succeeded,dead_lettered,quarantined,expired,cancelled"
_CHECKS = {
    "backwave_job_state": f"state = ANY ('{{{_LIVE},{_ENDED}}}'::text[])",
    "backwave_job_terminal": (
        f"CASE WHEN state = ANY ('{{{_LIVE}}}'::text[]) THEN terminal_at IS NULL AND cause IS NULL"
        " ELSE terminal_at IS NOT NULL AND cause IS NOT NULL END"
    ),
    "backwave_job_counters": "LEAST(run, spent, pending_parents) >= 0",
}


def shorten_checks(apps, schema_editor):
    if schema_editor.connection.vendor != "postgresql":
        return
    table = schema_editor.quote_name(apps.get_model("backwave", "Job")._meta.db_table)
    swaps = [
        f"DROP CONSTRAINT {name}, ADD CONSTRAINT {name} CHECK ({check}) NOT VALID"
        for name, check in _CHECKS.items()
    ]
    schema_editor.execute(f"ALTER TABLE {table} {', '.join(swaps)}")
    # This reads the table, but does not block writers.
    validations = [f"VALIDATE CONSTRAINT {name}" for name in _CHECKS]
    schema_editor.execute(f"ALTER TABLE {table} {', '.join(validations)}")


class Migration(migrations.Migration):
    """Shorter forms of the same checks, because PostgreSQL compiles them again for each write."""

    atomic = False
    dependencies = [("backwave", "0023_indexes_of_jobs")]

    operations = [
        migrations.RunPython(shorten_checks, migrations.RunPython.noop, hints={"model_name": "job"})
    ]
