from contextlib import nullcontext
from importlib import import_module

from django.db import migrations, models, transaction

from backwave_django.migrations._indexes import RemoveIndexOnline

several_limits = import_module("backwave_django.migrations.0034_several_limits")


class DropUnusedColumns(migrations.SeparateDatabaseAndState):
    """Drop columns and checks that a table still has, although its model has lost them.

    Each table gets its own transaction. If one locked both, it could deadlock with a claim.
    """

    def __init__(self, model_name, fields, checks=()):
        self.table = f"backwave_{model_name}"
        self.last_column = list(fields)[-1]
        additions = [
            *(migrations.AddField(model_name, name, field) for name, field in fields.items()),
            *(migrations.AddConstraint(model_name, check) for check in checks),
        ]
        super().__init__(
            database_operations=[
                migrations.SeparateDatabaseAndState(state_operations=additions),
                *(migrations.RemoveConstraint(model_name, check.name) for check in checks),
                *(migrations.RemoveField(model_name, name) for name in fields),
            ]
        )

    def describe(self):
        return f"Drop the unused columns of {self.table}"

    def database_forwards(self, app_label, schema_editor, *states):
        if schema_editor.collect_sql or self._has_columns(schema_editor.connection):
            with self._transaction(schema_editor.connection):
                super().database_forwards(app_label, schema_editor, *states)

    def database_backwards(self, app_label, schema_editor, *states):
        if schema_editor.collect_sql or not self._has_columns(schema_editor.connection):
            with self._transaction(schema_editor.connection):
                super().database_backwards(app_label, schema_editor, *states)

    def _has_columns(self, connection):
        # A router may keep our tables out of this database.
        if self.table not in connection.introspection.table_names():
            return False
        with connection.cursor() as cursor:
            columns = connection.introspection.get_table_description(cursor, self.table)
        return any(column.name == self.last_column for column in columns)

    def _transaction(self, connection):
        can_roll_back = connection.features.can_rollback_ddl
        return transaction.atomic(connection.alias) if can_roll_back else nullcontext()


def not_negative(column):
    condition = models.Q(**{f"{column}__isnull": True}) | models.Q(**{f"{column}__gte": 0})
    return models.CheckConstraint(condition=condition, name=f"backwave_queue_{column}")


class Migration(migrations.Migration):
    """Drop what only pumps older than 1.8.1 need.

    The columns hold nothing of a user's. Those for defaults were copies of the settings, and 0011
    has copied the others to limits and buckets.
    """

    atomic = False
    dependencies = [("backwave", "0058_stack_samples")]

    operations = [
        DropUnusedColumns(
            "queue",
            {
                "limit": models.IntegerField(null=True),
                "limit_default": models.IntegerField(null=True),
                "rate": models.CharField(max_length=40, null=True),
                "rate_default": models.CharField(max_length=40, null=True),
                "rate_full_at": models.DateTimeField(null=True),
                "window_default": models.CharField(max_length=500, null=True),
            },
            checks=[not_negative("limit"), not_negative("limit_default")],
        ),
        DropUnusedColumns("limit", {"rate_full_at": models.DateTimeField(null=True)}),
        RemoveIndexOnline("schedule", "backwave_schedule_start"),
        RemoveIndexOnline("schedule", "backwave_schedule_end"),
        RemoveIndexOnline("schedule", "backwave_schedule_next"),
        migrations.RunPython(
            several_limits.free_old_pumps,
            several_limits.stop_old_pumps,
            hints={"model_name": "limit"},
        ),
    ]
