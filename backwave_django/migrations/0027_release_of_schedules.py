from django.db import migrations, models


class AddFieldUnlessThere(migrations.AddField):
    """0008 left the column in place. Only SQLite lost it, when a later step rebuilt the table."""

    def database_forwards(self, app_label, schema_editor, from_state, to_state):
        connection = schema_editor.connection
        model = to_state.apps.get_model(app_label, self.model_name)
        if schema_editor.collect_sql or not self.allow_migrate_model(connection.alias, model):
            return
        with connection.cursor() as cursor:
            columns = connection.introspection.get_table_description(cursor, model._meta.db_table)
        if self.name not in {column.name for column in columns}:
            super().database_forwards(app_label, schema_editor, from_state, to_state)

    def database_backwards(self, app_label, schema_editor, from_state, to_state):
        """Keep the column, as 0008 does."""


class Migration(migrations.Migration):
    """The column that pumps of the first release read, and that SCHEDULES["RELEASE"] needs."""

    dependencies = [("backwave", "0026_index_of_unroutable_jobs")]

    operations = [
        AddFieldUnlessThere(
            model_name="schedule", name="release", field=models.BigIntegerField(null=True)
        ),
    ]
