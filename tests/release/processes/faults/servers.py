"""Faults of a database server while pumps use it, and helpers to inspect it."""

import itertools
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

import psycopg
from django.db import OperationalError, connection
from psycopg import sql

from testproject.devpostgres import PrivatePostgres

TEMPLATE_DATABASE = "ground_template"
PUMP_SESSIONS = "backwave:field:%"
LISTENER_SESSIONS = "backwave:hints:%"
#: The application name that tests give to the sessions of job functions, through PGAPPNAME.
JOB_SESSIONS = "ground:bodies"
_numbers = itertools.count(1)


class OwnServer:
    """A test's private server, which the test's own Django connection uses too."""

    def __init__(self, server: PrivatePostgres, name: str) -> None:
        self._server = server
        self.name = name
        self.url = server.url(name)
        self.port = server.port

    def stop(self, mode: str = "fast") -> None:
        connection.close()
        self._server.stop(mode)

    def start(self) -> None:
        self._server.start()

    def set(self, **values: str) -> None:
        """Give sessions that begin from now on these settings."""
        with admin_session(self.url) as session:
            for setting, value in values.items():
                session.execute(
                    sql.SQL("ALTER DATABASE {} SET {} = {}").format(
                        sql.Identifier(self.name), sql.Identifier(setting), sql.Literal(value)
                    )
                )

    def suspend(self) -> None:
        """Make the server hang. It keeps and accepts connections, but never responds."""
        connection.close()
        self._server.suspend()

    def resume(self) -> None:
        self._server.resume()


def create_database_from_template(server: PrivatePostgres) -> str:
    """Create a database with all tables and no rows, and return its name."""
    name = f"ground_{next(_numbers)}"
    with admin_session(server.url()) as session:
        session.execute(
            sql.SQL("CREATE DATABASE {} TEMPLATE {}").format(
                sql.Identifier(name), sql.Identifier(TEMPLATE_DATABASE)
            )
        )
    return name


@contextmanager
def use_database(server: PrivatePostgres, name: str) -> Iterator[None]:
    """Let Django's connection work on this database instead of the test's."""
    values = connection.settings_dict
    before = dict(values)
    connection.close()
    values.update(NAME=name, HOST="127.0.0.1", PORT=server.port, USER="postgres", PASSWORD="")
    try:
        yield
    finally:
        connection.close()
        values.update(before)


@contextmanager
def admin_session(url: str) -> Iterator[psycopg.Connection[Any]]:
    """An autocommit session that is independent of Django."""
    with psycopg.connect(url, autocommit=True, application_name="ground:admin") as session:
        yield session


def fetch(statement: str, *values: str) -> list[tuple[Any, ...]]:
    """Run a query on the test's own connection, and return its rows."""
    with connection.cursor() as cursor:
        cursor.execute(statement, values or None)
        return list(cursor.fetchall())


def execute_sql(statement: str) -> None:
    """Run a statement on the test's own connection."""
    with connection.cursor() as cursor:
        cursor.execute(statement)


def count_sessions(*, but: tuple[str, ...] = ()) -> dict[str, int]:
    """Count the other sessions on this database by their application names."""
    rows = fetch(
        "SELECT application_name, count(*) FROM pg_stat_activity WHERE backend_type = "
        "'client backend' AND datname = current_database() AND pid <> pg_backend_pid() GROUP BY 1"
    )
    return {name: int(count) for name, count in rows if name not in but}


def kill_sessions(name: str) -> int:
    """Kill the sessions with this name, and return their number. On MySQL, kill all others."""
    if connection.vendor == "mysql":
        others = fetch(
            "SELECT id FROM information_schema.processlist"
            " WHERE db = DATABASE() AND id <> CONNECTION_ID()"
        )
        for (session,) in others:
            with suppress(OperationalError):  # It has ended meanwhile.
                execute_sql(f"KILL {session}")
        return len(others)
    (row,) = fetch(
        "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity "
        "WHERE datname = current_database() AND application_name LIKE %s",
        name,
    )
    return int(row[0])


@contextmanager
def read_only_database(name: str) -> Iterator[None]:
    """Let every new session on the database be read-only, as on a standby; old ones are cut."""
    identifier = sql.Identifier(name)
    with connection.cursor() as cursor:
        cursor.execute(
            sql.SQL("ALTER DATABASE {} SET default_transaction_read_only = on").format(identifier)
        )
        kill_sessions("%backwave:%")
        try:
            yield
        finally:
            cursor.execute("SET default_transaction_read_only = off")
            # Sessions that were opened meanwhile keep what they began with.
            cursor.execute(
                sql.SQL("ALTER DATABASE {} RESET default_transaction_read_only").format(identifier)
            )


@contextmanager
def hold_locks(url: str, statement: str) -> Iterator[None]:
    """Hold the locks of a statement in an open transaction."""
    no_timeouts = "-c idle_in_transaction_session_timeout=0 -c statement_timeout=0"
    with psycopg.connect(url, application_name="ground:holder", options=no_timeouts) as session:
        session.execute(statement)
        try:
            yield
        finally:
            session.rollback()


class RepeatingThread:
    """Calls a function repeatedly on a thread, for the duration of a ``with`` block."""

    def __init__(self, step: Any, *, every_seconds: float) -> None:
        self._step = step
        self._every = every_seconds
        self._stop_event = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self.problem: Exception | None = None

    def _run(self) -> None:
        try:
            while not self._stop_event.wait(self._every):
                self._step()
        except Exception as problem:
            self.problem = problem
        finally:
            connection.close()

    def __enter__(self) -> RepeatingThread:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop_event.set()
        self._thread.join(10)
        assert self.problem is None, self.problem
