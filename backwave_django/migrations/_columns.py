"""An operation that adds a column without holding the lock of another table.

A transaction of PostgreSQL keeps each table that it has altered locked until its end. Workers and
projects use our tables in any order, so a migration that alters two of them in one transaction can
deadlock. Such a migration has ``atomic = False`` instead, and adds its columns with this operation.
"""

from django.db import migrations, transaction

from backwave_django.migrations._tables import run_deferred_statements


class AddFieldSeparately(migrations.AddField):
    """Add a column in a transaction of its own, unless an interrupted run has added it."""

    def database_forwards(self, app_label, schema_editor, from_state, to_state):
        self._change(
            super().database_forwards, app_label, schema_editor, from_state, to_state, adds=True
        )

    def database_backwards(self, app_label, schema_editor, from_state, to_state):
        self._change(
            super().database_backwards, app_label, schema_editor, from_state, to_state, adds=False
        )

    def _change(self, change, app_label, editor, from_state, to_state, *, adds):
        connection = editor.connection
        model = (to_state if adds else from_state).apps.get_model(app_label, self.model_name)
        if not self.allow_migrate_model(connection.alias, model):
            return
        # MySQL commits each statement anyway, and ``_resuming`` skips those that are done.
        if editor.collect_sql or not connection.features.can_rollback_ddl:
            change(app_label, editor, from_state, to_state)
        elif self._has_column(connection, model) != adds:
            with transaction.atomic(connection.alias):
                change(app_label, editor, from_state, to_state)
                run_deferred_statements(editor)

    def _has_column(self, connection, model):
        with connection.cursor() as cursor:
            columns = connection.introspection.get_table_description(cursor, model._meta.db_table)
        return model._meta.get_field(self.name).column in {column.name for column in columns}
