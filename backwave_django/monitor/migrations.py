"""The check for Backwave's migrations that a database has not applied."""

from importlib import import_module
from pkgutil import iter_modules

from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.migrations.loader import MigrationLoader
from django.db.migrations.recorder import MigrationRecorder

_APP_LABEL = "backwave"
#: The columns of ``Job`` that recent migrations have added. A project's data migration may read
#: jobs before these columns exist, so the queries that it can reach defer them.
RECENT_JOB_COLUMNS = (
    "dismissed_ending",
    "dismissal",
    "owner",
    "exemption",
    "kept_key",
    "batch_key",
    "batch_items",
    "item_record",
)


def find_unapplied(connection: BaseDatabaseWrapper) -> list[str]:
    """Return the names of migrations that were not applied yet, in order.

    Only the names are compared. Django's own loader imports the migrations of all apps, which would
    stay in a worker's memory until it exits.
    """
    package, _ = MigrationLoader.migrations_module(_APP_LABEL)
    if package is None:
        return []  # the project makes the tables in its own way
    applied = MigrationRecorder(connection).applied_migrations()
    # With this test setting, Django creates the tables from the models and records no migrations.
    is_made_from_models = connection.settings_dict["TEST"].get("MIGRATE") is False
    if is_made_from_models and not any(app == _APP_LABEL for app, _name in applied):
        tables = connection.introspection.table_names()
        if "backwave_job" in tables:
            return []
    names = (module.name for module in iter_modules(import_module(package).__path__))
    # When Django applies a squashed migration, it also records those that it replaces.
    originals = (name for name in names if name[0].isdigit() and "_squashed_" not in name)
    return sorted(name for name in originals if (_APP_LABEL, name) not in applied)
