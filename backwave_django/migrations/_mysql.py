"""What the tables need on MySQL and MariaDB beyond their models. Each step can run again."""

from typing import Any

from django.apps import apps as global_apps

#: These servers have no partial indexes, so the columns of each condition come first.
INDEXES = {
    "backwave_job": {
        "backwave_job_claim": "state, limit_key, queue, priority, due_at",
        "backwave_job_claim_keyed": "state, queue, limit_key, priority, due_at",
        "backwave_job_claim_shares": "state, queue, share, limit_key, priority, due_at",
        "backwave_job_deadline": "state, deadline",
        "backwave_job_unroutable": "unroutable_since",
        "backwave_job_leased": "",  # the next one serves for it
        "backwave_job_ended": "state, terminal_at",
        "backwave_job_failing": "fingerprint, wire_name, failed_at",
        "backwave_job_schedule_live": "schedule, state",
        "backwave_job_live_key": "unique_live",
        "backwave_job_one_tick": "schedule, scheduled_for",
    },
    "backwave_dependency": {"backwave_dependency_open": "settled, parent_id, child_id"},
    "backwave_limit": {"backwave_limit_pattern": "source"},
}
UNIQUE = {"backwave_job_one_tick"}
#: The fixed rows of the table that ``store.backends.mysql.operations`` explains.
LOCKS = range(0, 2**63, 2**53)


def _indexes(editor, table):
    with editor.connection.cursor() as cursor:
        cursor.execute(
            "SELECT index_name, GROUP_CONCAT(column_name ORDER BY seq_in_index SEPARATOR ', ')"
            " FROM information_schema.statistics"
            " WHERE table_schema = DATABASE() AND table_name = %s GROUP BY index_name",
            [table],
        )
        return dict(cursor.fetchall())


def drop_twin(_apps, editor):
    """Drop the index that has the name of a check, because Django cannot inspect such a table."""
    if editor.connection.vendor != "mysql":
        return
    if "backwave_job_terminal" in _indexes(editor, "backwave_job"):
        editor.execute("DROP INDEX backwave_job_terminal ON backwave_job")


def fit_tables(editor, tables):
    """Make the texts in these tables equal only themselves."""
    if editor.connection.vendor != "mysql":
        return
    collation = "utf8mb4_nopad_bin" if editor.connection.mysql_is_mariadb else "utf8mb4_0900_bin"
    for table in tables:
        editor.execute(
            f"ALTER TABLE {table} ENGINE = InnoDB, CONVERT TO CHARSET utf8mb4 COLLATE {collation}"
        )


def fit(apps, editor):
    """Make texts equal only themselves, replace the partial indexes, and add the locks."""
    if editor.connection.vendor != "mysql":
        return
    drop_twin(apps, editor)
    fit_tables(editor, {m._meta.db_table for m in apps.get_app_config("backwave").get_models()})
    for table, wanted in INDEXES.items():
        found = _indexes(editor, table)
        other = {name: each for name, each in wanted.items() if each != found.get(name, "")}
        changes = [f"DROP INDEX {name}" for name in other if name in found]
        changes += [
            f"ADD {'UNIQUE' if name in UNIQUE else 'INDEX'} {name} ({columns})"
            for name, columns in other.items()
            if columns
        ]
        if changes:
            editor.execute(f"ALTER TABLE {table} {', '.join(changes)}")
    editor.execute(
        "CREATE TABLE IF NOT EXISTS backwave_lock (id bigint PRIMARY KEY) ENGINE = InnoDB"
    )
    rows = ", ".join(f"({each})" for each in LOCKS)
    editor.execute(f"INSERT INTO backwave_lock VALUES {rows} ON DUPLICATE KEY UPDATE id = id")  # noqa: S608 - numbers


def drop_locks(_apps, editor):
    if editor.connection.vendor == "mysql":
        editor.execute("DROP TABLE IF EXISTS backwave_lock")


def fit_unmigrated(connection: Any) -> None:
    """Fit the tables that Django has made from today's models, if this database has them."""
    tables = connection.introspection.table_names() if connection.vendor == "mysql" else ()
    # The table of locks comes last, and each flush of a test asks again.
    if "backwave_job" in tables and "backwave_lock" not in tables:
        with connection.schema_editor() as editor:
            fit(global_apps, editor)
