"""How the contestants' databases are hosted: the server, TLS, a pooler and a delay."""

import os
import shutil
import subprocess
import sys
import tempfile
from argparse import ArgumentParser
from collections.abc import Mapping
from contextlib import ExitStack
from pathlib import Path
from typing import IO, Any, cast
from urllib.parse import urlsplit

from django.core.management.base import CommandError

from testproject.bench import delay
from testproject.bench.tls import Credentials, find_postgres_with_tls
from testproject.devmysql import MySQLUnavailable, add_options, chosen_mysql
from testproject.devpgbouncer import PgBouncer
from testproject.devpostgres import PostgresUnavailable, PrivatePostgres

MAX_CONNECTIONS = 400
SERVER_SETTINGS = {
    "shared_preload_libraries": "pg_stat_statements",
    "shared_buffers": "512MB",
    "max_connections": str(MAX_CONNECTIONS),
    "fsync": "on",
    "synchronous_commit": "on",
}


def add_hosting_options(parser: ArgumentParser) -> None:
    """Declare the options that ``Hosting`` reads."""
    add_options(parser)
    parser.add_argument(
        "--tls",
        action="store_true",
        help="require TLS with a 2,048-bit RSA certificate, and a password (PostgreSQL: SCRAM)",
    )
    parser.add_argument(
        "--pooler",
        choices=["transaction", "session"],
        help="connect through a private PgBouncer in this mode",
    )
    parser.add_argument(
        "--delay", type=float, default=0, metavar="MS", help="delay each answer of the server"
    )


class Hosting:
    """The servers that the options ask for. They run until ``stack`` is closed."""

    def __init__(self, stack: ExitStack, options: Mapping[str, Any]) -> None:
        is_private = options["postgres"] or options["mariadb"] or options["mysql"]
        for option in ("tls", "delay"):
            if options[option] and not is_private:
                raise CommandError(f"--{option} needs --postgres, --mariadb or --mysql.")
        if options["pooler"] and not options["postgres"]:
            raise CommandError("--pooler needs --postgres.")
        self._stack = stack
        self._options = options
        self._credentials = Credentials(self._new_directory()) if options["tls"] else None
        try:
            server: Any = self._postgres() if options["postgres"] else self._mysql()
            self._server = server and stack.enter_context(server)
        except (PostgresUnavailable, MySQLUnavailable) as error:
            raise CommandError(error) from error
        if self._credentials:
            self._credentials.create_user(server)

    def create_database(self, name: str) -> dict[str, str]:
        """Create a database, and return the environment variables that lead a contestant to it."""
        if self._server is None:
            return {"DATABASE_URL": f"sqlite:///{self._new_directory() / name}.sqlite3"}
        url = self._server.create_database(name)
        environ = {"BENCH_SERVER_PID": str(self._server.pid or "")}
        if self._credentials:
            url = self._credentials.add_to(url)
            environ["BENCH_CERTIFICATE"] = str(self._credentials.certificate)
        if self._options["pooler"]:
            pooler = self._start_pooler(url)
            url = pooler.url
            environ["BENCH_POOLER"] = self._options["pooler"]
            environ["BENCH_POOLER_LOG"] = str(pooler.log_path)
        if self._options["delay"]:
            url = self._start_delay(url)
        return {**environ, "DATABASE_URL": url}

    def _postgres(self) -> PrivatePostgres:
        if not self._credentials:
            return PrivatePostgres(settings=SERVER_SETTINGS)
        tls = self._credentials.configure_postgres(is_behind_pooler=bool(self._options["pooler"]))
        return PrivatePostgres(settings=SERVER_SETTINGS | tls, programs=find_postgres_with_tls())

    def _mysql(self) -> Any:
        tls = self._credentials.configure_mysql() if self._credentials else {}
        return chosen_mysql(self._options, settings={"innodb-buffer-pool-size": "512M", **tls})

    def _start_pooler(self, url: str) -> PgBouncer:
        """Start a pooler for one contestant, in which no client waits for a session."""
        program = shutil.which("pgbouncer", path=f"{os.environ.get('PATH', '')}:/usr/sbin")
        if program is None:
            raise CommandError("--pooler needs PgBouncer. Run: apt-get install pgbouncer")
        lines = [f"default_pool_size = {MAX_CONNECTIONS}", f"max_client_conn = {MAX_CONNECTIONS}"]
        if self._credentials:
            lines += self._credentials.configure_pgbouncer()
        pooler = PgBouncer(
            program,
            url=url,
            directory=self._new_directory(),
            mode=self._options["pooler"],
            settings="\n".join(lines),
        )
        return self._stack.enter_context(pooler)

    def _start_delay(self, url: str) -> str:
        port = urlsplit(url).port
        command = [sys.executable, "-P", delay.__file__, str(port), str(self._options["delay"])]
        proxy = self._stack.enter_context(
            subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        )
        delayed_port = int(cast("IO[str]", proxy.stdout).readline())
        return url.replace(f":{port}/", f":{delayed_port}/")

    def _new_directory(self) -> Path:
        return Path(self._stack.enter_context(tempfile.TemporaryDirectory(prefix="bench")))
