"""A project with the benchmark's jobs, its database, its workers and its vendor."""

import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from testproject.devpostgres import PrivatePostgres
from tests.release.formats.archives import unpack
from tests.support.paths import ROOT
from tests.support.recipes import Project, Request, Server

BASELINE = "2.0.0"
SETTINGS = """
import environ
SECRET_KEY = "vendors"
INSTALLED_APPS = ["django.contrib.auth", "django.contrib.contenttypes", "backwave_django", "vendor"]
DATABASES = {"default": environ.Env().db()}
BACKWAVE = {"GROUPS": {"default": {"POOL_SIZE": 25}}, "ALERTS": "vendor.client.notify"}
"""


class Site:
    """Runs ``plain_jobs`` on the baseline release if ``is_baseline``, and otherwise ``jobs``."""

    def __init__(self, stack: ExitStack, *, is_baseline: bool) -> None:
        self._stack = stack
        self._folder = Path(stack.enter_context(TemporaryDirectory()))
        self._url = stack.enter_context(PrivatePostgres()).create_database("vendors")
        self.vendor = stack.enter_context(Server())
        if is_baseline:
            self.project = self.add_baseline_project(read_module("plain_jobs"))
        else:
            self.project = self._add_project("current", read_module("jobs"), source=ROOT)

    def add_baseline_project(self, jobs: str) -> Project:
        """Return a project that runs the code ``jobs`` with the baseline release."""
        source = unpack(BASELINE)
        return self._add_project("baseline", jobs, source=source)

    def _add_project(self, name: str, jobs: str, *, source: Path) -> Project:
        files = {
            "settings.py": SETTINGS,
            "vendor/client.py": read_module("client"),
            "vendor/jobs.py": jobs,
        }
        return Project(
            self._folder / name, files, database_url=self._url, server=self.vendor, source=source
        )

    def run(self, code: str) -> None:
        """Run ``code``, which can use the modules ``jobs`` and ``time``."""
        self.project.shell(f"import time\nfrom vendor import jobs\n{code}")

    def start_workers(self, number: int) -> None:
        for _ in range(number):
            self._stack.enter_context(self.project.worker())

    def requests_to(self, *paths: str) -> list[Request]:
        return [each for each in self.vendor.requests if each.path.removeprefix("/") in paths]


@contextmanager
def open_site(*, is_baseline: bool) -> Iterator[Site]:
    with ExitStack() as stack:
        yield Site(stack, is_baseline=is_baseline)


def sleep(seconds: float) -> None:
    threading.Event().wait(seconds)


def read_module(name: str) -> str:
    """Return the code of a module of this package, for use in the app ``vendor``."""
    return Path(__file__).with_name(f"{name}.py").read_text().replace(__package__, "vendor")
