"""A project made of the guides' recipes, its real workers, and the server that they call."""

import json
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any, NamedTuple

from tests.release.docs.pages import Guide
from tests.release.projects.projects import NOT_INHERITED
from tests.support.paths import ROOT

SETTINGS = """
import environ
SECRET_KEY = "recipes"
INSTALLED_APPS = ["django.contrib.auth", "django.contrib.contenttypes", "backwave_django"]
INSTALLED_APPS += ["webhooks", "catalog"]
DATABASES = {"default": environ.Env().db()}
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
BACKWAVE = {}
"""
#: What the guides leave to the reader.
OWN_CODE = {
    "catalog/search.py": """
import os, requests, types
def bulk_index(shop_id, product_ids):
    requests.post(os.environ["SERVER"], json=product_ids).raise_for_status()
    return types.SimpleNamespace(rejected={})
""",
}


class Request(NamedTuple):
    at: float
    path: str
    body: Any
    content: bytes
    headers: dict[str, str]
    port: int


class Server(ThreadingHTTPServer):
    """Records requests on loopback. ``answer`` returns the status for each, and may block.

    Each response has ``headers`` and ``content``.
    """

    request_queue_size = 1024

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.requests: list[Request] = []
        self.answer: Callable[[Request], int] = lambda _request: 204
        self.headers: dict[str, str] = {}
        self.content = b""
        self.closing = threading.Event()
        threading.Thread(target=self.serve_forever, args=[0.01], daemon=True).start()

    def server_close(self) -> None:
        self.closing.set()
        self.shutdown()
        super().server_close()


class _Handler(BaseHTTPRequestHandler):
    server: Server
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def handle(self) -> None:
        with suppress(OSError, json.JSONDecodeError):  # The worker was killed.
            super().handle()

    def do_POST(self) -> None:
        content = self.rfile.read(int(self.headers["Content-Length"]))
        body, headers, port = json.loads(content), dict(self.headers), self.client_address[1]
        request = Request(time.perf_counter(), self.path, body, content, headers, port)
        self.server.requests.append(request)
        self.send_response_only(self.server.answer(request))
        self.send_header("Content-Length", str(len(self.server.content)))
        for name, value in self.server.headers.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(self.server.content)


class Project:
    """Writes ``files`` into ``folder``, and creates their tables. ``source`` holds Backwave."""

    def __init__(
        self,
        folder: Path,
        files: dict[str, str],
        *,
        database_url: str,
        server: Server,
        source: Path = ROOT,
    ) -> None:
        for name, text in files.items():
            (folder / name).parent.mkdir(parents=True, exist_ok=True)
            (folder / name).write_text(text)
        self._folder = folder
        self._environ = {
            **{
                key: value for key, value in os.environ.items() if not key.startswith(NOT_INHERITED)
            },
            "DATABASE_URL": database_url,
            "DJANGO_SETTINGS_MODULE": "settings",
            "PYTHONPATH": str(source),
            "SERVER": server.url,
            "no_proxy": "127.0.0.1",
        }
        assert self._manage("migrate", "-v0", "--run-syncdb").wait() == 0

    def shell(self, code: str) -> None:
        """Run ``code``, which must not raise."""
        assert self._manage("shell", "-v0", "-c", code).wait() == 0, code

    @contextmanager
    def worker(self, group: str = "default") -> Iterator[None]:
        """Run a worker during the block, and then kill it."""
        with (self._folder / "workers.log").open("a") as log:
            process = self._manage(
                "runpumps", "--group", group, stdout=log, stderr=log, start_new_session=True
            )
        try:
            yield
        finally:
            os.killpg(process.pid, signal.SIGKILL)
            process.wait()

    def _manage(self, *arguments: str, **options: Any) -> subprocess.Popen[bytes]:
        command = [sys.executable, "-m", "django", *arguments]
        return subprocess.Popen(command, cwd=self._folder, env=self._environ, **options)


class RecipeProject(Project):
    """The project that the guides to webhooks and batches describe."""

    def __init__(self, folder: Path, *, database_url: str, server: Server) -> None:
        webhooks = Guide("write/webhooks.md")
        files = OWN_CODE | {
            "settings.py": SETTINGS + webhooks.block("POOL_SIZE"),
            "webhooks/models.py": webhooks.block("class Endpoint"),
            "webhooks/sending.py": webhooks.block("def send"),
            "webhooks/jobs.py": webhooks.block("def publish") + webhooks.block("def switch_"),
            "webhooks/log.py": webhooks.block("def resend"),
            "catalog/jobs.py": Guide("write/batches.md").block("def save_product"),
        }
        super().__init__(folder, files, database_url=database_url, server=server)
