"""Operations that change the indexes of a large table while pumps and requests write to it.

Use them in a migration of their own, with ``atomic = False``. If it is interrupted, it can run
again. Django's concurrent operations cannot do that, and do not work on SQLite.
"""

from django.db import migrations

_IS_VALID = {
    "postgresql": "SELECT indisvalid FROM pg_index WHERE indrelid = to_regclass(%s) AND indexrelid = to_regclass(%s)",
    "sqlite": "SELECT 1 FROM sqlite_master WHERE tbl_name = %s AND name = %s",
    "mysql": "SELECT 1 FROM information_schema.statistics WHERE table_schema = DATABASE() AND table_name = %s AND index_name = %s",
}


class _Editor:
    """The part of a schema editor that ``AddIndex`` and ``RemoveIndex`` use."""

    def __init__(self, editor):
        self._editor = editor
        self.connection = editor.connection
        is_postgresql = self.connection.vendor == "postgresql"
        # Some tools run all migrations inside one transaction.
        is_free = is_postgresql and not self.connection.in_atomic_block
        self._options = {"concurrently": True} if is_free else {}

    def add_index(self, model, index):
        is_valid = None if self._editor.collect_sql else self._is_valid(model, index)
        if is_valid is False:  # left behind by an interrupted build
            self.remove_index(model, index)
        if not is_valid:
            self._editor.add_index(model, index, **self._options)

    def remove_index(self, model, index):
        if self._editor.collect_sql or self._is_valid(model, index) is not None:
            self._editor.remove_index(model, index, **self._options)

    def _is_valid(self, model, index):
        """Return ``None`` if the table has no such index."""
        with self.connection.cursor() as cursor:
            cursor.execute(_IS_VALID[self.connection.vendor], [model._meta.db_table, index.name])
            row = cursor.fetchone()
        return None if row is None else bool(row[0])


def replace_index_online(editor, model, index):
    """Replace the index of the same name with ``index``. Queries can use one of them throughout."""
    new = index.clone()
    new.name = f"{index.name}_new"
    _Editor(editor).add_index(model, new)
    _Editor(editor).remove_index(model, index)
    editor.rename_index(model, new, index)


class AddIndexOnline(migrations.AddIndex):
    def database_forwards(self, app_label, schema_editor, *states):
        super().database_forwards(app_label, _Editor(schema_editor), *states)

    def database_backwards(self, app_label, schema_editor, *states):
        super().database_backwards(app_label, _Editor(schema_editor), *states)


class RemoveIndexOnline(migrations.RemoveIndex):
    def database_forwards(self, app_label, schema_editor, *states):
        super().database_forwards(app_label, _Editor(schema_editor), *states)

    def database_backwards(self, app_label, schema_editor, *states):
        super().database_backwards(app_label, _Editor(schema_editor), *states)
