"""An operation that creates many models at once."""

from django.db.migrations.operations.base import Operation


def run_deferred_statements(schema_editor):
    """Run the statements that Django has put off until the end of the migration."""
    # The statement for a partial unique constraint is None on MySQL.
    for statement in filter(None, schema_editor.deferred_sql):
        schema_editor.execute(statement, None)
    schema_editor.deferred_sql.clear()


class CreateModels(Operation):
    """Run ``CreateModel`` operations as one, including their indexes and constraints.

    Django copies the models of the whole project for each operation, which costs much more than the
    SQL. It also defers indexes to the end of the migration, where later operations cannot see them.
    """

    def __init__(self, operations):
        self.operations = operations

    def describe(self):
        return f"Create {len(self.operations)} models"

    def state_forwards(self, app_label, state):
        for operation in self.operations:
            operation.state_forwards(app_label, state)

    def database_forwards(self, app_label, schema_editor, from_state, to_state):
        for operation in self.operations:
            operation.database_forwards(app_label, schema_editor, from_state, to_state)
        run_deferred_statements(schema_editor)

    def database_backwards(self, app_label, schema_editor, from_state, to_state):
        for operation in reversed(self.operations):
            operation.database_backwards(app_label, schema_editor, from_state, to_state)
