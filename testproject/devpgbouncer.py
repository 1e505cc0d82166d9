"""A private PgBouncer in front of a PostgreSQL server, for the tests and the benchmark."""

import contextlib
import os
import socket
import subprocess
from pathlib import Path
from typing import Self
from urllib.parse import urlsplit

from testproject.devpostgres import free_port

POOL_SIZE = 4


class PgBouncerUnavailable(RuntimeError):
    """The pooler did not start; the message has its log."""


def supports_prepared_statements(program: str) -> bool:
    """Return whether a PgBouncer is 1.21 or later."""
    output = subprocess.check_output([program, "--version"], text=True)  # noqa: S603 - installed
    return tuple(map(int, output.split()[1].split(".")[:2])) >= (1, 21)


class PgBouncer:
    """Pools connections to the database of ``url``, as long as it is entered.

    ``mode`` is ``transaction`` or ``session``. ``settings`` are further lines of its configuration,
    which override ours. With ``prepares``, it keeps track of its clients' prepared statements.
    Under root it runs as ``nobody``, who must be able to reach ``directory``.
    """

    def __init__(
        self,
        program: str,
        *,
        url: str,
        directory: Path,
        mode: str = "transaction",
        prepares: bool = False,
        settings: str = "",
        connect_query: str = "",
    ) -> None:
        self._program = program
        self._mode = mode
        self._connect_query = connect_query and f" connect_query='{connect_query}'"
        self._settings = settings
        if prepares or supports_prepared_statements(program):  # Its default depends on the version.
            self._settings = f"max_prepared_statements = {200 if prepares else 0}\n{settings}"
        self._parts = urlsplit(url)
        self._directory = directory
        self._process: subprocess.Popen[bytes] | None = None
        self.port = free_port()
        self.log_path = directory / "pgbouncer.log"

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    @property
    def url(self) -> str:
        """The ``DATABASE_URL`` of the same database through the pooler."""
        login = self._parts.netloc.rpartition("@")[0] or "postgres"
        return self._parts._replace(netloc=f"{login}@127.0.0.1:{self.port}").geturl()

    def start(self) -> None:
        """Start the pooler, and wait until it accepts connections."""
        account = ["-u", "nobody"] if os.geteuid() == 0 else []  # It refuses to run as root.
        command = [self._program, "-q", *account, str(self._write_configuration())]
        self._process = subprocess.Popen(command, cwd="/")  # noqa: S603 - the installed program
        while not self._accepts_connections():
            with contextlib.suppress(subprocess.TimeoutExpired):
                self._process.wait(0.01)
                raise PgBouncerUnavailable(f"PgBouncer did not start:\n{self.log_path.read_text()}")

    def stop(self) -> None:
        """Kill the pooler, which breaks all of its connections. Harmless when called twice."""
        if self._process is not None:
            self._process.kill()  # Since 1.23, SIGTERM waits for its clients.
            self._process.wait(10)

    def restart(self) -> None:
        """Kill it and start it again on the same port."""
        self.stop()
        self.start()

    def _write_configuration(self) -> Path:
        name = self._parts.path.lstrip("/")
        password = f" password={self._parts.password}" if self._parts.password else ""
        users = self._directory / "users.txt"
        users.write_text(f'"{self._parts.username}" ""\n')
        configuration = self._directory / "pgbouncer.ini"
        configuration.write_text(
            f"[databases]\n{name} = host={self._parts.hostname} port={self._parts.port}"
            f" user={self._parts.username}{password}{self._connect_query}\n"
            f"[pgbouncer]\nlogfile = {self.log_path}\n"
            f"pool_mode = {self._mode}\nauth_type = any\nlisten_addr = 127.0.0.1\n"
            f"listen_port = {self.port}\nunix_socket_dir =\nauth_file = {users}\n"
            f"default_pool_size = {POOL_SIZE}\nmax_client_conn = 100\n"
            # A common setting. A client that passes options is then not told that they are dropped.
            "ignore_startup_parameters = extra_float_digits,options\n"
            f"{self._settings}\n"
        )
        for path in (self._directory, configuration, users):
            path.chmod(0o755)
        self.log_path.touch()
        self.log_path.chmod(0o666)
        return configuration

    def _accepts_connections(self) -> bool:
        try:
            socket.create_connection(("127.0.0.1", self.port)).close()
        except OSError:
            return False
        return True
