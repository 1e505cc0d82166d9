"""What ``runpumps`` checks before it starts a pump."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from django.core.management.base import CommandError
from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.utils import Error as DatabaseError

from backwave_django.conf import Config
from backwave_django.core.errors import StoreError
from backwave_django.monitor.migrations import find_unapplied
from backwave_django.pumps.identity import memory_bytes
from backwave_django.pumps.node.connection_limits import warn_of_connection_limit
from backwave_django.pumps.node.sqlite_guard import raise_if_pumps_share_sqlite
from backwave_django.pumps.plans import NodePlan
from backwave_django.store.opening import default_store

INSIDE_TRANSACTION_ERROR: Final = (
    "runpumps cannot run inside a transaction: its pumps use other connections and would not see "
    "the jobs that it enqueues. In a test, use TransactionTestCase (pytest: transactional_db), or "
    "run jobs on the test's own connection with backwave_django.testing.Harness (pytest: "
    "backwave_harness)."
)


def require_migrated_database(config: Config) -> None:
    """Refuse to start without a database that has our tables. Leaves no connection open."""
    connection = connect_to_jobs_database(config)
    if connection.in_atomic_block:
        raise CommandError(INSIDE_TRANSACTION_ERROR)
    with outage_as_command_error(config):
        missing = find_unapplied(connection)
    connection.close()  # a supervisor would hold it until it exits
    if missing:
        option = "" if config.database == "default" else f" --database {config.database}"
        raise CommandError(
            f"Database {config.database!r} has unapplied backwave migrations: "
            f"run manage.py migrate{option}."
        )


def validate_max_memory(plan: NodePlan, *, reloads: bool) -> None:
    """Refuse a ``--max-memory`` that has no effect, or that a new process already exceeds."""
    if plan.max_memory is None:
        return
    if reloads or plan.stop.once:
        raise CommandError("--max-memory does not work with --reload or --once: leave one out.")
    current_bytes = memory_bytes()
    if not current_bytes:
        raise CommandError("--max-memory needs Linux: use --max-jobs instead.")
    if current_bytes >= plan.max_memory:
        is_celery_setting = plan.prefork is not None and plan.prefork.max_memory == plan.max_memory
        option_name = "worker_max_memory_per_child" if is_celery_setting else "--max-memory"
        raise CommandError(
            f"{option_name} is too small: a new process already has {current_bytes // 2**20} MB."
        )


def check_environment_and_other_pumps(plan: NodePlan, config: Config, *, processes: int) -> None:
    """Refuse to start on another environment's database, or if pumps would block others.

    Closes the connection afterwards.
    """
    with outage_as_command_error(config):
        default_store().check_environment(config.environment)
        warn_of_connection_limit(plan, config, processes=processes)
        raise_if_pumps_share_sqlite(plan, processes=processes, using=config.database)
    connections[config.database].close()


def connect_to_jobs_database(config: Config) -> BaseDatabaseWrapper:
    """Return an open connection to the jobs' database.

    Raises ``CommandError`` during an outage.
    """
    connection = connections[config.database]
    with outage_as_command_error(config):
        connection.ensure_connection()
    return connection


@contextmanager
def outage_as_command_error(config: Config) -> Iterator[None]:
    """Turn a database error in the block into a ``CommandError`` of one line."""
    try:
        yield
    except (DatabaseError, StoreError) as error:
        reason = " ".join(str(error).split())
        vendor = connections[config.database].vendor
        raise CommandError(
            f"Cannot use database {config.database!r} ({vendor}): {reason}"
        ) from error
