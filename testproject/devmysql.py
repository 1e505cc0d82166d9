"""A private MariaDB or MySQL for the demo, the tests and the benchmark, from installed programs.

``python -m testproject.devmysql mariadb`` (or ``mysql``) prints its URL, and runs until stopped.
The server listens on the loopback address and trusts whoever connects: it is for throw-away data.
"""

import atexit
import contextlib
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from argparse import ArgumentParser
from collections.abc import Mapping
from pathlib import Path
from queue import SimpleQueue
from typing import Any, Self
from urllib.parse import urlsplit

import environ  # type: ignore[import-untyped]  # it ships no types
from django.db.utils import ConnectionHandler, DatabaseError

from testproject.devpostgres import free_port

PROGRAMS = {"mariadb": "mariadbd", "mysql": "mysqld"}
#: For tests. Commits outlive a crash of the server, but not of the machine.
WITHOUT_SYNC = {"innodb-flush-log-at-trx-commit": "2"}
#: Lets a session count to millions. Each of the two servers reads one of these comments.
LONG_RECURSION = (
    "SET /*!80000 cte_max_recursion_depth */ /*M! max_recursive_iterations */ = 99999999"
)
_HOW = {
    "mariadb": "Run: apt-get install mariadb-server-core mariadb-client-core",
    "mysql": "Run: micromamba create -p DIRECTORY -c conda-forge mysql-server=8.4, and add "
    "DIRECTORY/bin to PATH",
}
# sh, because it must outlive a Python that was killed. It reads until that process is gone.
_KEEPER = 'read -r _; pid=$(cat "$1/pid" 2>/dev/null) && kill -KILL "$pid"; sleep 0.2; rm -rf "$1"'


class MySQLUnavailable(RuntimeError):
    """The private server cannot be had; the message says what to do about it."""


def _find(program: str) -> str | None:
    return shutil.which(program, path=f"{os.environ.get('PATH', '')}:/usr/sbin")


class PrivateMySQL:
    """One throw-away server. ``settings`` are its options, and ``port`` stays over restarts."""

    def __init__(self, kind: str, *, settings: Mapping[str, str] | None = None) -> None:
        program = _find(PROGRAMS[kind])
        if program is None or (kind == "mysql" and "maria" in Path(program).resolve().name):
            raise MySQLUnavailable(f"{PROGRAMS[kind]} of {kind} is not installed. {_HOW[kind]}.")
        self.kind = kind
        self.port = free_port()
        self._program = program
        self._settings = {
            "max-connections": "300",
            "character-set-server": "utf8mb4",
            **(settings or {}),
        }
        self._base = Path(tempfile.mkdtemp(prefix=f"{kind}-"))
        self.log_path = self._base / "log"
        self._server: subprocess.Popen[bytes] | None = None
        self._keeper = subprocess.Popen(  # noqa: S603 - our own script and path
            ["/bin/sh", "-c", _KEEPER, "keeper", str(self._base)],
            stdin=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            start_new_session=True,
        )
        atexit.register(self.close)

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    @property
    def pid(self) -> int:
        """The server's process ID."""
        assert self._server is not None, "it was started"  # noqa: S101
        return self._server.pid

    def url(self, name: str) -> str:
        """The ``DATABASE_URL`` of a database on this server."""
        return f"mysql://root@127.0.0.1:{self.port}/{name}"

    def connect(self, **options: Any) -> Any:
        """Open a connection of the driver."""
        try:
            import MySQLdb  # noqa: PLC0415 - It is optional.
        except ImportError as error:
            raise MySQLUnavailable("Run: pip install 'backwave-django[mysql]'") from error
        return MySQLdb.connect(host="127.0.0.1", port=self.port, user="root", **options)

    def create_database(self, name: str) -> str:
        """Create an empty database with the server's own character set, and return its URL."""
        with self.connect() as connection:
            connection.query(f"CREATE DATABASE `{name}`")
        return self.url(name)

    def start(self) -> None:
        """Start the server and wait until it answers; the first time, create it."""
        common = ["--no-defaults", f"--datadir={self._base / 'data'}"]
        # A server that starts deletes the temporary tables of all others in its folder.
        common += [f"--tmpdir={self._base}"]
        common += ["--user=root"] if os.geteuid() == 0 else []
        if not (self._base / "data").exists():
            self._create(common)
        options = {
            "bind-address": "127.0.0.1",
            "port": self.port,
            "socket": self._base / "socket",
            "pid-file": self._base / "pid",
            **({"mysqlx": "OFF"} if self.kind == "mysql" else {}),
            **self._settings,
        }
        arguments = [
            f"--{name}={value}" if value else f"--{name}" for name, value in options.items()
        ]
        self._server = self._run([self._program, *common, "--skip-log-bin", *arguments])
        while not self._answers():
            with contextlib.suppress(subprocess.TimeoutExpired):
                self._server.wait(0.1)
                raise MySQLUnavailable(f"The server did not start:\n{self._log_tail()}")

    def stop(self, *, crash: bool = False) -> None:
        """Stop it and keep its data."""
        if self._server is not None:
            self._server.send_signal(signal.SIGKILL if crash else signal.SIGTERM)
            self._server.wait()
            (self._base / "pid").unlink(missing_ok=True)

    def restart(self, *, crash: bool = False) -> None:
        """Stop it and start it again on the same port, with the same data."""
        self.stop(crash=crash)
        self.start()

    def close(self) -> None:
        """Stop the server and remove all of its data. Harmless when called twice."""
        self.stop(crash=True)
        if self._keeper.returncode is None:
            self._keeper.communicate()
        atexit.unregister(self.close)

    def _create(self, common: list[str]) -> None:
        command = [self._program, *common, "--initialize-insecure"]
        if self.kind == "mariadb":
            installer = _find("mariadb-install-db") or "mariadb-install-db"
            command = [installer, *common, "--auth-root-authentication-method=normal"]
        if self._run(command).wait():
            raise MySQLUnavailable(f"The server could not be created:\n{self._log_tail()}")

    def _run(self, command: list[str]) -> subprocess.Popen[bytes]:
        with self.log_path.open("ab") as log:
            return subprocess.Popen(  # noqa: S603 - the installed programs
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True
            )

    def _answers(self) -> bool:
        try:
            self.connect().close()
        except MySQLUnavailable:
            raise
        except Exception:
            return False
        return True

    def _log_tail(self) -> str:
        return "\n".join(self.log_path.read_text(errors="replace").splitlines()[-20:])


class GivenMySQL:
    """The server of a URL. Only new databases are used on it, and they are dropped at the end."""

    pid = None

    def __init__(self, url: str) -> None:
        self._url = urlsplit(url)
        self.port = self._url.port or 3306
        self._created: list[str] = []

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for name in self._created:
            self._run(f"DROP DATABASE `{name}`")

    def create_database(self, name: str) -> str:
        """Create an empty database whose name begins with ``name``, and return its URL."""
        name = f"{name}_{os.getpid()}"
        self._run(f"CREATE DATABASE `{name}` CHARACTER SET utf8mb4")
        self._created.append(name)
        return self._url._replace(path=f"/{name}").geturl()

    def _run(self, statement: str) -> None:
        given = environ.Env.db_url_config(self._url._replace(path="/").geturl())
        handler = ConnectionHandler({"default": given})
        try:
            with (
                contextlib.closing(handler["default"]) as connection,
                connection.cursor() as cursor,
            ):
                cursor.execute(statement)
        except DatabaseError as error:
            raise MySQLUnavailable(f"The server of DATABASE_URL cannot be used: {error}") from error


def add_options(parser: ArgumentParser) -> None:
    """Declare ``--postgres``, ``--mariadb`` and ``--mysql``."""
    group = parser.add_mutually_exclusive_group()
    for flag, name in (("postgres", "PostgreSQL"), ("mariadb", "MariaDB"), ("mysql", "MySQL")):
        group.add_argument(f"--{flag}", action="store_true", help=f"use a private {name}")


def chosen_mysql(
    options: Mapping[str, Any], *, settings: Mapping[str, str] | None = None
) -> PrivateMySQL | GivenMySQL | None:
    """Return the server that the options or a ``DATABASE_URL`` with ``mysql://`` ask for."""
    for kind in PROGRAMS:
        if options[kind]:
            return PrivateMySQL(kind, settings=settings)
    url = os.environ.get("DATABASE_URL", "")
    return GivenMySQL(url) if url.startswith("mysql://") and not options["postgres"] else None


def main() -> None:
    """Run a server in the foreground until SIGINT or SIGTERM; print its URL first."""
    if len(sys.argv) != 2 or sys.argv[1] not in PROGRAMS:  # noqa: PLR2004
        sys.exit("Usage: python -m testproject.devmysql mariadb|mysql")
    signals: SimpleQueue[int] = SimpleQueue()
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda signum, _frame: signals.put(signum))
    try:
        with PrivateMySQL(sys.argv[1]) as server:
            sys.stdout.write(f"{server.create_database('shop')}\n")
            sys.stdout.flush()
            signals.get()
    except MySQLUnavailable as error:
        sys.exit(str(error))


if __name__ == "__main__":
    main()
