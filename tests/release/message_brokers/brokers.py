"""Private brokers that a test may kill and start again: what they had accepted is still there."""

import os
import shutil
import signal
import socket
import subprocess
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from kombu import Connection

from tests.support.waiting import until

OPTIONS = {"confirm_publish": True, "visibility_timeout": 5}


def free_port() -> int:
    """Return a port that nobody listens on."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        port: int = server.getsockname()[1]
        return port


class Broker:
    """One server process, on ports and in a directory of its own."""

    program = ""
    #: How many messages may be lost when it is killed.
    max_lost_messages = 0

    def __init__(self, home: Path) -> None:
        self.home = home
        self.port = free_port()
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def url(self) -> str:
        raise NotImplementedError

    def command(self) -> tuple[Sequence[str], dict[str, str]]:
        raise NotImplementedError

    def connect(self) -> Connection:
        return Connection(self.url, transport_options=OPTIONS)

    def environ(self) -> dict[str, str]:
        """What a process of the example needs to find this broker."""
        return {
            "DJANGO_SETTINGS_MODULE": "testproject.broker.settings",
            "BROKER_URL": self.url,
            "BROKER_VISIBILITY_TIMEOUT": "2",
        }

    def start(self) -> None:
        command, environ = self.command()
        with (self.home / "log").open("ab") as log:
            self._process = subprocess.Popen(
                command,
                cwd=self.home,
                env={**os.environ, **environ},
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        until(self._accepts_connections, seconds=90)

    def _accepts_connections(self) -> bool:
        with suppress(Exception), self.connect() as connection:
            connection.connect()
            return True
        return False

    def kill(self) -> None:
        if self._process is not None:
            with suppress(ProcessLookupError):
                os.killpg(self._process.pid, signal.SIGKILL)
            self._process.wait()
            self._process = None

    def close(self) -> None:
        self.kill()


class Redis(Broker):
    """Redis that writes each command to its log before it answers."""

    program = shutil.which("redis-server") or ""
    # kombu takes a message off its list first, and notes only then that it is not acknowledged.
    max_lost_messages = 1

    @property
    def url(self) -> str:
        return f"redis://127.0.0.1:{self.port}/0"

    def command(self) -> tuple[Sequence[str], dict[str, str]]:
        options = {"port": self.port, "bind": "127.0.0.1", "appendonly": "yes", "save": ""}
        options["appendfsync"] = "always"
        words = [word for name, value in options.items() for word in (f"--{name}", str(value))]
        return [self.program, *words], {}


class RabbitMQ(Broker):
    """A node of its own, with a port mapper of its own."""

    program = shutil.which("rabbitmq-server", path="/usr/lib/rabbitmq/bin") or ""

    def __init__(self, home: Path) -> None:
        super().__init__(home)
        self._mapper_port = free_port()
        self._node_port = free_port()

    @property
    def url(self) -> str:
        return f"amqp://guest:guest@127.0.0.1:{self.port}//"

    def command(self) -> tuple[Sequence[str], dict[str, str]]:
        (self.home / "plugins").write_text("[].")
        return [self.program], {
            "HOME": str(self.home),
            "ERL_EPMD_PORT": str(self._mapper_port),
            "ERL_EPMD_RELAXED_COMMAND_CHECK": "1",  # lets us end it
            "RABBITMQ_CONF_ENV_FILE": "/dev/null",
            "RABBITMQ_NODENAME": f"test{self.port}@localhost",
            "RABBITMQ_NODE_IP_ADDRESS": "127.0.0.1",
            "RABBITMQ_NODE_PORT": str(self.port),
            "RABBITMQ_DIST_PORT": str(self._node_port),
            "RABBITMQ_MNESIA_BASE": str(self.home / "data"),
            "RABBITMQ_LOG_BASE": str(self.home),
            "RABBITMQ_LOGS": "-",
            "RABBITMQ_ENABLED_PLUGINS_FILE": str(self.home / "plugins"),
        }

    def close(self) -> None:
        super().close()
        mapper = {**os.environ, "ERL_EPMD_PORT": str(self._mapper_port)}
        epmd = shutil.which("epmd") or "epmd"
        subprocess.run([epmd, "-kill"], env=mapper, check=False, capture_output=True)
