"""Checks of the databases that store jobs and that job functions use."""

import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from django.apps import apps
from django.core import checks
from django.db import connections, router
from django.db.models import DB_CASCADE, DB_SET_DEFAULT, DB_SET_NULL, ForeignKey
from django.utils.module_loading import import_string
from django.utils.version import get_version_tuple

from backwave_django import conf
from backwave_django.checks.settings import CHECK_TAG, CheckMessages, register_config_check
from backwave_django.checks.tables import get_backwave_table_names
from backwave_django.jobs.declare.registry import registry
from backwave_django.pumps.connection_counts import connections_needed, pool_capacity
from backwave_django.pumps.node.server_checks import SERVER_CHECK_TAG
lazy from backwave_django.checks.durability import warn_of_risky_settings
lazy from backwave_django.checks.mysql import check_mysql_server, check_mysql_settings

SUPPORTED_VENDORS: Final = ("postgresql", "mysql", "sqlite")
#: Python's default is 5 s, which a pool full of short transactions already exceeds.
MIN_SQLITE_TIMEOUT_SECONDS: Final = 20
#: The version that the extra ``postgres`` requires. Django would also accept psycopg2.
MIN_PSYCOPG_VERSION = (3, 3)


@register_config_check
def check_database_settings(config: conf.Config) -> CheckMessages:
    """Report databases whose settings do not suit jobs. Opens no connection."""
    connection = connections[config.database]
    if connection.vendor not in SUPPORTED_VENDORS:
        yield checks.Error(
            f'DATABASES["{config.database}"] is a {connection.display_name} database. '
            "Backwave does not support it.",
            hint='Set BACKWAVE["DATABASE"] to an alias for PostgreSQL, MySQL, MariaDB or SQLite.',
            id="backwave.E031",
        )
    elif connection.vendor == "sqlite":
        yield from _check_sqlite_settings(config.database, connection.settings_dict)
    elif connection.vendor == "mysql":
        yield from check_mysql_settings(connection)
    else:
        yield from _check_psycopg_version(config.database, connection)
        yield from _check_transaction_pooler_settings(config, connection.settings_dict)
    for alias in connections:
        yield from _check_connection_pool_settings(alias, connections[alias].settings_dict, config)
    yield from _check_table_routing(config)


@checks.register(checks.Tags.database, SERVER_CHECK_TAG)
def check_database_server(
    *, databases: Sequence[str] | None = None, **_kwargs: object
) -> list[checks.CheckMessage]:
    """Report a database server that does not suit jobs. Runs with ``check --database``.

    ``migrate`` and ``runpumps`` run it too.
    """
    if (alias := _find_alias_to_check(databases)) is None:
        return []
    connection = connections[alias]
    if connection.vendor == "mysql":
        return list(check_mysql_server(connection))
    return []  # Django refuses a PostgreSQL or SQLite that is too old for us.


@checks.register(checks.Tags.database, SERVER_CHECK_TAG)
def check_guarantees_hold(
    *, databases: Sequence[str] | None = None, **_kwargs: object
) -> list[checks.CheckMessage]:
    """Report the server's settings that can lose jobs, or run them twice."""
    if (alias := _find_alias_to_check(databases)) is None:
        return []
    return warn_of_risky_settings(connections[alias])


@checks.register(checks.Tags.database, SERVER_CHECK_TAG)
def check_routers_allow_migrations(
    *, databases: Sequence[str] | None = None, **_kwargs: object
) -> list[checks.CheckMessage]:
    """Report a router that lets ``migrate`` record our migrations without making the tables."""
    if (alias := _find_alias_to_check(databases)) is None:
        return []
    if _can_migrate_backwave_tables(alias):
        return []
    return [
        checks.Warning(
            f'A router does not allow Backwave\'s tables in DATABASES["{alias}"].',
            hint=(
                'Return True from its allow_migrate() for the "backwave" app. If migrate has run '
                "without creating them, first run: migrate backwave zero --fake, on that database."
            ),
            id="backwave.W055",
        )
    ]


def _find_alias_to_check(databases: Sequence[str] | None) -> str | None:
    """Return the jobs' database, if the settings are valid and it is among ``databases``."""
    if conf.get_setting_problems():
        return None
    alias = conf.get_config().database
    return alias if alias in (databases or ()) else None


def _can_migrate_backwave_tables(alias: str) -> bool:
    models = apps.get_app_config("backwave").get_models()
    return all(router.allow_migrate_model(alias, model) for model in models)


def _check_table_routing(config: conf.Config) -> CheckMessages:
    """Report a router that puts Backwave's tables outside the database that stores jobs."""
    if (
        config.is_behind_pooler
        or len(connections.settings) == 1
        or _can_migrate_backwave_tables(config.database)
    ):
        return
    database_names = {
        alias: database_settings["NAME"]
        for alias, database_settings in connections.settings.items()
    }
    allowed = [alias for alias in database_names if _can_migrate_backwave_tables(alias)]
    # An alias with the same NAME is taken to be another way to reach the same database.
    if allowed and all(
        database_names[alias] != database_names[config.database] for alias in allowed
    ):
        yield checks.Warning(
            f'A router puts Backwave\'s tables in DATABASES["{allowed[0]}"], but jobs are stored '
            f'in DATABASES["{config.database}"].',
            hint=f'Set BACKWAVE["DATABASE"] = "{allowed[0]}".',
            id="backwave.W076",
        )


#: The prefix of Django's name for an in-memory test database. The harness works on it.
_TEST_DATABASE_PREFIX: Final = "file:memorydb_"


def add_default_sqlite_options(database_settings: Mapping[str, Any]) -> dict[str, Any]:
    """Return the ``OPTIONS`` of an SQLite database that stores jobs, with our defaults."""
    defaults: dict[str, Any] = {"timeout": MIN_SQLITE_TIMEOUT_SECONDS}
    # In Django's default mode, a transaction that reads and then writes fails instead of waiting.
    # But with this one, atomic requests would run one at a time, so such a project must choose.
    if not database_settings.get("ATOMIC_REQUESTS"):
        defaults = {"transaction_mode": "IMMEDIATE", **defaults}
    return {**defaults, **database_settings["OPTIONS"]}


def _check_sqlite_settings(alias: str, database_settings: Mapping[str, Any]) -> CheckMessages:
    options = add_default_sqlite_options(database_settings)
    where = f'DATABASES["{alias}"]'
    name = str(database_settings["NAME"])
    if name.startswith(_TEST_DATABASE_PREFIX):
        return
    if name == ":memory:" or "mode=memory" in name:
        yield checks.Warning(
            f"{where} is in memory: each process has its own database, so pumps in other "
            "processes never see your jobs.",
            hint='Set NAME to the path of a file. For tests, set TEST["NAME"].',
            id="backwave.W006",
        )
        return
    if database_settings.get("TIME_ZONE") not in {None, "UTC"}:
        yield checks.Warning(
            f"{where} stores times in its own TIME_ZONE. When the clocks go back, an hour repeats, "
            "and jobs may run early or twice.",
            hint='Set BACKWAVE["DATABASE"] to an alias without a "TIME_ZONE". If that zone has no '
            "daylight saving time, you can silence this check.",
            id="backwave.W048",
        )
    if "transaction_mode" not in options:
        yield checks.Error(
            f'{where} is SQLite with ATOMIC_REQUESTS, so it needs a "transaction_mode".',
            hint='Set one in its "OPTIONS", or turn ATOMIC_REQUESTS off. With "IMMEDIATE", '
            "requests run one at a time, so a slow page holds up all other pages and jobs. With "
            '"DEFERRED", a request or job that reads and then writes can fail with "database is '
            'locked".',
            id="backwave.E113",
        )
    harmful_options = []
    is_immediate = str(options.get("transaction_mode")).upper() == "IMMEDIATE"
    if not is_immediate and not database_settings.get("ATOMIC_REQUESTS"):
        harmful_options.append('"transaction_mode"')
    if _sqlite_timeout_seconds(options) < MIN_SQLITE_TIMEOUT_SECONDS:
        harmful_options.append(f"any timeout below {MIN_SQLITE_TIMEOUT_SECONDS} seconds")
    if harmful_options:
        yield checks.Warning(
            f'{where} is not set up for multiple threads, and can fail with "database is locked".',
            hint=f'Remove {" and ".join(harmful_options)} from its "OPTIONS".',
            id="backwave.W002",
        )


def _sqlite_timeout_seconds(options: Mapping[str, Any]) -> float:
    """Return how long a connection waits for the write lock. The pragma overrides the option."""
    # This finds both busy_timeout = N and busy_timeout(N). The last one counts, in milliseconds.
    pragmas = re.findall(r"(?i)busy_timeout\s*[=(]\s*(\d+)", str(options.get("init_command", "")))
    timeout = int(pragmas[-1]) / 1000 if pragmas else options.get("timeout")
    return timeout if isinstance(timeout, int | float) else 0


def _check_psycopg_version(alias: str, connection: Any) -> CheckMessages:
    version = get_version_tuple(connection.Database.__version__.split()[0])
    if version < MIN_PSYCOPG_VERSION:
        yield checks.Error(
            f'DATABASES["{alias}"] uses psycopg {".".join(map(str, version))}, but pumps need '
            "psycopg 3.3 or newer.",
            hint="Run: pip install 'backwave-django[postgres]'. Django then uses that version.",
            id="backwave.E060",
        )


def _check_transaction_pooler_settings(
    config: conf.Config, database_settings: Mapping[str, Any]
) -> CheckMessages:
    if not config.is_behind_pooler:
        return
    where = f'DATABASES["{config.database}"]'
    if config.hints and not config.direct_database:
        yield checks.Warning(
            f"{where} disables server-side cursors, as behind a transaction pooler. Pumps cannot "
            "listen for new jobs there and find them only at the next poll.",
            hint='Set BACKWAVE["DIRECT_DATABASE"] to an alias that bypasses the pooler, or to '
            f'"{config.database}" if there is no pooler, or set "HINTS": False.',
            id="backwave.W007",
        )
    if database_settings["OPTIONS"].get("prepare_threshold") is not None:
        yield checks.Warning(
            f"{where} prepares statements, and disables server-side cursors as behind a "
            "transaction pooler, where prepared statements get lost.",
            hint='Remove "prepare_threshold" from OPTIONS.',
            id="backwave.W008",
        )


def _check_connection_pool_settings(
    alias: str, database_settings: Mapping[str, Any], config: conf.Config
) -> CheckMessages:
    size = pool_capacity(database_settings)
    if size is None:
        return
    if not database_settings.get("CONN_HEALTH_CHECKS"):
        yield checks.Warning(
            f'DATABASES["{alias}"] has a pool that does not check its connections. After a restart '
            "of the database, jobs get dead connections and fail.",
            hint='Set "CONN_HEALTH_CHECKS": True there.',
            id="backwave.W082",
        )
    for group in config.groups.values():
        needed = connections_needed(group, registry.all())
        if needed > size:
            yield checks.Warning(
                f'DATABASES["{alias}"]["OPTIONS"]["pool"] allows {size} connections, but group '
                f'"{group.name}" may use {needed} at the same time in one process.',
                hint=f'Set "max_size" to {needed} or more there, or lower POOL_SIZE.',
                id="backwave.W005",
            )


@checks.register(checks.Tags.models, CHECK_TAG)
def check_foreign_keys_to_backwave(**_kwargs: object) -> list[checks.CheckMessage]:
    """Report foreign keys of the project that keep Backwave from deleting its rows."""
    backwave_models = set(apps.get_app_config("backwave").get_models())
    return [
        checks.Warning(
            f"This field has a database constraint on {field.related_model.__name__}, so Backwave "
            "cannot delete the rows that it refers to.",
            hint="Set on_delete to models.DB_CASCADE or models.DB_SET_NULL, set "
            "db_constraint=False with models.DO_NOTHING, or link the job to your row with "
            "about=.",
            obj=field,
            id="backwave.W081",
        )
        for model in apps.get_models(include_auto_created=True)
        if model not in backwave_models
        for field in model._meta.local_fields  # noqa: SLF001 - Django's API
        if isinstance(field, ForeignKey) and field.related_model in backwave_models
        if field.db_constraint  # type: ignore[attr-defined]  # The stubs lack it.
        if field.remote_field.on_delete not in (DB_CASCADE, DB_SET_NULL, DB_SET_DEFAULT)
    ]


@register_config_check
def check_tables_not_query_cached(config: conf.Config) -> CheckMessages:
    """Report a query cache that covers our tables, because it would miss the pumps' writes."""
    for package, hint in _find_query_caches_on_backwave_tables(config):
        yield checks.Warning(
            f"{package} caches Backwave's tables, so handles and the admin show stale states.",
            hint=hint,
            id="backwave.W061",
        )


def _find_query_caches_on_backwave_tables(config: conf.Config) -> Iterator[tuple[str, str]]:
    """Yield the name of each package that caches our tables, with the remedy."""
    models = [*apps.get_app_config("backwave").get_models()]
    if apps.is_installed("cachalot"):
        cachalot_settings = import_string("cachalot.settings.cachalot_settings")
        is_cachable = import_string("cachalot.utils.is_cachable")
        is_enabled = (
            cachalot_settings.CACHALOT_ENABLED
            and config.database in cachalot_settings.CACHALOT_DATABASES
        )
        if is_enabled and any(map(is_cachable, get_backwave_table_names())):
            yield "django-cachalot", 'Add "backwave" to CACHALOT_UNCACHABLE_APPS.'
    if apps.is_installed("cacheops") and import_string("cacheops.conf.settings").CACHEOPS_ENABLED:
        profiles = map(import_string("cacheops.conf.model_profile"), models)
        if any(profile and profile["ops"] for profile in profiles):
            yield "django-cacheops", 'In CACHEOPS, keep only "backwave.*": None for these tables.'
