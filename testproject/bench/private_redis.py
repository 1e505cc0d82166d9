"""A Redis server for one peer."""

import shutil
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager

from django.core.management.base import CommandError


@contextmanager
def private_redis() -> Iterator[str]:
    """Run a server that saves nothing to disk, and yield its URL."""
    program = shutil.which("redis-server")
    if program is None:
        raise CommandError("Celery and dramatiq need redis-server on the PATH.")
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    command = [program, "--bind", "127.0.0.1", "--port", str(port), "--save", ""]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as server:
        try:
            if not any("Ready to accept connections" in line for line in server.stdout or ()):
                raise CommandError(f"redis-server did not start on port {port}.")
            yield f"redis://127.0.0.1:{port}"
        finally:
            server.kill()
