"""The databases of runs, and the faults that can be injected into them."""

import sqlite3
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import Any, Protocol

from testproject.devmysql import WITHOUT_SYNC, PrivateMySQL
from testproject.devpgbouncer import PgBouncer
from testproject.devpostgres import PrivatePostgres
from tests.release.processes.faults.networks import RemoteHost, host_if_permitted, remote_host_for
from tests.release.torture.actors.loops import Random, StopCondition
from tests.support.pumps.forged_notifications import FORGED_PAYLOADS

#: Deadlocks must be detected before any lock timeout, which would hide them.
POSTGRES_SETTINGS = {"fsync": "off", "deadlock_timeout": "50ms", "max_connections": "100"}


class Database(Protocol):
    """A private database for one run."""

    vendor: str
    url: str
    #: Where half of the pumps run.
    host: RemoteHost | None

    def faults(self) -> tuple[str, ...]:
        """Return the names of the methods that inject a fault. Each takes a random stream."""

    def log(self) -> str:
        """Return the server's log."""

    def is_write_locked(self) -> bool:
        """Tell whether one session keeps all others from writing."""


class SqliteFile:
    """An SQLite file. It has no server to disrupt, but others may hold its only write lock."""

    vendor = "sqlite"
    host: RemoteHost | None = None

    def __init__(self, path: Path) -> None:
        self.path = path
        self.url = f"sqlite:///{path}"

    def faults(self) -> tuple[str, ...]:
        return ("hold_locks", "alter_table")

    def log(self) -> str:
        return ""

    def is_write_locked(self) -> bool:
        with closing(sqlite3.connect(self.path, timeout=0.1, isolation_level=None)) as session:
            try:
                session.execute("BEGIN IMMEDIATE")
                session.execute("ROLLBACK")
            except sqlite3.OperationalError:
                return True
        return False

    def hold_locks(self, rng: Random) -> None:
        """Hold the write lock for longer than a pump waits."""
        session = sqlite3.connect(self.path, timeout=5, isolation_level=None)
        with closing(session), suppress(sqlite3.OperationalError):
            session.execute("BEGIN IMMEDIATE")
            StopCondition().pause(rng.uniform(0.2, 1.5))
            session.execute("ROLLBACK")

    def alter_table(self, rng: Random) -> None:
        """Add a column, as a migration does."""
        table, column = rng.choice(("job", "lease")), f"added_{rng.getrandbits(32)}"
        session = sqlite3.connect(self.path, timeout=1, isolation_level=None)
        with closing(session), suppress(sqlite3.OperationalError):
            session.execute(f"ALTER TABLE backwave_{table} ADD COLUMN {column} integer")


class PostgresServer:
    """A private PostgreSQL server."""

    vendor = "postgresql"

    def __init__(self, server: PrivatePostgres, host: RemoteHost | None) -> None:
        self.host = host
        self._server = server
        self.url = self._direct_url = server.create_database("torture")
        self._alter_count = 0

    def faults(self) -> tuple[str, ...]:
        return (
            *("hold_locks", "cut_some", "cut_all", "restart", "crash"),
            *("alter_table", "forge_notifications"),
        )

    def log(self) -> str:
        return self._server.log_path.read_text(errors="replace")

    def is_write_locked(self) -> bool:
        return False

    def hold_locks(self, rng: Random) -> None:
        """Lock the rows of some jobs or leases, as another open transaction would."""
        table, maximum = rng.choice(("backwave_job", "backwave_lease")), rng.randrange(1, 60)
        self._execute(
            f"SELECT 1 FROM {table} ORDER BY random() LIMIT {maximum} FOR UPDATE SKIP LOCKED",  # noqa: S608
            hold_seconds=rng.uniform(0.2, 1.5),
        )

    def cut_some(self, rng: Random) -> None:
        """End some sessions."""
        self._end_sessions(fraction=rng.uniform(0.05, 0.5))

    def cut_all(self, _rng: Random) -> None:
        """End every session."""
        self._end_sessions(fraction=1.0)

    def restart(self, _rng: Random) -> None:
        """Shut the server down cleanly, and start it again."""
        self._server.restart("fast")

    def crash(self, _rng: Random) -> None:
        """Crash the server. It recovers from its log."""
        self._server.restart("immediate")

    def alter_table(self, rng: Random) -> None:
        """Widen a column, as a migration does, which invalidates prepared statements."""
        self._alter_count += 1
        table, column = rng.choice((("job", "queue"), ("job", "limit_key"), ("lease", "queue")))
        self._execute(
            f"SET lock_timeout = '1s'; ALTER TABLE backwave_{table} "
            f"ALTER COLUMN {column} TYPE varchar({300 + self._alter_count}); COMMIT"
        )

    def forge_notifications(self, rng: Random) -> None:
        """Send nonsense, and a flood of well-formed notifications."""
        flood = [f'{{"q":"plain","p":{priority}}}' for priority in range(-100, 101)]
        texts = (*rng.sample(FORGED_PAYLOADS, 4), *flood)
        self._execute("".join(f"NOTIFY backwave, '{text}'; " for text in texts) + "COMMIT")

    def _end_sessions(self, *, fraction: float) -> None:
        self._execute(
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = "  # noqa: S608
            f"current_database() AND pid <> pg_backend_pid() AND random() < {fraction}"
        )

    def _execute(self, statement: str, *, hold_seconds: float = 0.0) -> None:
        # Here, because a run on SQLite needs no psycopg.
        import psycopg  # noqa: PLC0415

        with suppress(psycopg.OperationalError), psycopg.connect(self._direct_url) as session:
            session.execute(statement)
            if hold_seconds:
                StopCondition().pause(hold_seconds)
            session.rollback()


class PooledPostgresServer(PostgresServer):
    """A private PostgreSQL server, which all processes reach through PgBouncer."""

    def __init__(self, server: PrivatePostgres, *, mode: str, directory: Path) -> None:
        super().__init__(server, None)
        settings = "default_pool_size = 80\nmax_client_conn = 200\nserver_login_retry = 0.2"
        self.pooler = PgBouncer(
            "pgbouncer", url=self.url, directory=directory, mode=mode, settings=settings
        )
        self.url = self.pooler.url

    def faults(self) -> tuple[str, ...]:
        return (*super().faults(), "restart_pooler")

    def restart_pooler(self, _rng: Random) -> None:
        """Kill the pooler, and start it again."""
        self.pooler.restart()


class MySQLServer:
    """A private MySQL or MariaDB server."""

    vendor = "mysql"

    def __init__(self, server: PrivateMySQL, host: RemoteHost | None) -> None:
        self.host = host
        self._server = server
        self.url = server.create_database("torture")
        self._alter_count = 0

    def faults(self) -> tuple[str, ...]:
        return ("hold_locks", "cut_some", "cut_all", "restart", "crash", "alter_table")

    def log(self) -> str:
        return self._server.log_path.read_text(errors="replace")

    def is_write_locked(self) -> bool:
        return False

    def hold_locks(self, rng: Random) -> None:
        """Lock the rows of some jobs or leases, as another open transaction would."""
        table, maximum = rng.choice(("backwave_job", "backwave_lease")), rng.randrange(1, 60)
        with self._session() as cursor:
            cursor.execute("SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED")
            # In two steps, because a statement that sorts would lock the whole table.
            cursor.execute(f"SELECT id FROM {table} ORDER BY rand() LIMIT {maximum}")  # noqa: S608
            cursor.execute(
                f"SELECT 1 FROM {table} FORCE INDEX (PRIMARY) WHERE id IN %s"  # noqa: S608
                " FOR UPDATE SKIP LOCKED",
                [[row[0] for row in cursor] or [""]],
            )
            StopCondition().pause(rng.uniform(0.2, 1.5))

    def cut_some(self, rng: Random) -> None:
        """End some sessions."""
        self._end_sessions(fraction=rng.uniform(0.05, 0.5))

    def cut_all(self, _rng: Random) -> None:
        """End every session."""
        self._end_sessions(fraction=1.0)

    def restart(self, _rng: Random) -> None:
        """Shut the server down cleanly, and start it again."""
        self._server.restart()

    def crash(self, _rng: Random) -> None:
        """Crash the server. It recovers from its log."""
        self._server.restart(crash=True)

    def alter_table(self, rng: Random) -> None:
        """Add a column, as a migration does. All later statements wait while this one does."""
        self._alter_count += 1
        table = rng.choice(("backwave_job", "backwave_lease"))
        with self._session() as cursor:
            cursor.execute("SET lock_wait_timeout = 1")
            cursor.execute(f"ALTER TABLE {table} ADD COLUMN added_{self._alter_count} integer")

    def _end_sessions(self, *, fraction: float) -> None:
        with self._session() as cursor:
            cursor.execute(
                "SELECT id FROM information_schema.processlist"
                " WHERE db = DATABASE() AND id <> CONNECTION_ID() AND rand() < %s",
                [fraction],
            )
            for (session,) in cursor.fetchall():
                with suppress(cursor.OperationalError):  # It has ended by itself.
                    cursor.execute("KILL %s", [session])

    @contextmanager
    def _session(self) -> Iterator[Any]:
        # Here, because other runs need no mysqlclient.
        from MySQLdb import OperationalError  # noqa: PLC0415

        with ExitStack() as stack:
            try:
                session = stack.enter_context(self._server.connect(database="torture"))
            except OperationalError:
                sys.exit()  # Only a holder of locks, in its own process, can meet a restart.
            with suppress(OperationalError):
                yield session.cursor()


@contextmanager
def _open_mysql(kind: str, directory: Path) -> Iterator[MySQLServer]:
    with host_if_permitted() as host:
        settings = {**WITHOUT_SYNC, "innodb-print-all-deadlocks": "ON"}
        if kind == "mysql":
            settings["log-error-verbosity"] = "3"  # Its deadlocks are only notes.
        if host is not None:
            users = f"root@'127.0.0.1', root@'{host.remote_address}'"
            grants = directory / "grants.sql"
            grants.write_text(f"CREATE USER IF NOT EXISTS {users};\nGRANT ALL ON *.* TO {users};\n")
            settings |= {
                "bind-address": f"127.0.0.1,{host.local_address}",
                "skip-name-resolve": "",
                "init-file": str(grants),
            }
        with PrivateMySQL(kind, settings=settings) as server:
            yield MySQLServer(server, host)


@contextmanager
def open_database(vendor: str, *, directory: Path, pooler: str | None = None) -> Iterator[Database]:
    """Provide a fresh database for the duration of the block."""
    if vendor == "sqlite":
        yield SqliteFile(directory / "torture.sqlite3")
    elif pooler:
        with PrivatePostgres(settings=POSTGRES_SETTINGS) as server:
            pooled = PooledPostgresServer(server, mode=pooler, directory=directory)
            with pooled.pooler:
                yield pooled
    elif vendor == "postgresql":
        with PrivatePostgres(settings=POSTGRES_SETTINGS) as server, remote_host_for(server) as host:
            yield PostgresServer(server, host)
    else:
        with _open_mysql(vendor, directory) as database:
            yield database
