"""Set published applications up with Backwave as the guides describe, and use them.

Each gets its own environment, a new project, a private PostgreSQL and a mail sink. The install line
and the settings are read from the guides.
"""

import argparse
import os
import re
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from importlib import import_module
from pathlib import Path

from aiosmtpd.controller import Controller
from aiosmtpd.handlers import Mailbox

from testproject.devpostgres import PrivatePostgres, free_port
from tests.support.paths import ROOT

GUIDES = ROOT / "docs/how-to/integrate"
NAMES = ("helpdesk", "wagtail")
POOLS = ("guide", "processes")
SERVERS = """
DATABASES["default"] = dict(
    ENGINE="django.db.backends.postgresql", NAME="site", USER="postgres", HOST="127.0.0.1"
)
DATABASES["default"]["PORT"] = {postgres}
SINK = dict(host="127.0.0.1", port={smtp})
MAILERS = dict(default=dict(BACKEND="django.core.mail.backends.smtp.EmailBackend", OPTIONS=SINK))
"""
#: These settings replace the guide's pool with Backwave's own pool of processes.
PROCESSES = """
CELERY_BROKER_TRANSPORT_OPTIONS = {"pool": "threads"}
BACKWAVE["GROUPS"] = {"default": {"POOL_TYPE": "processes", "POOL_SIZE": 4}}
"""


def run(*command, **options):
    subprocess.run([str(word) for word in command], check=True, **options)


def install(package: str, venv: Path, python: str) -> None:
    """Install the application, and then Backwave as the guide does."""
    uv = (sys.executable, "-m", "uv", "-q")
    line = re.search(r"pip install '(.*?)'", (GUIDES / "come-from-celery.md").read_text())[1]
    run(*uv, "venv", "--no-python-downloads", "-p", python, venv)
    run(*uv, "pip", "install", "-p", venv, package)
    run(*uv, "pip", "install", "-p", venv, "--reinstall-package=backwave-django", line, cwd=ROOT)


def start_project(application, home: Path, python: Path, *, servers: str, pool: str) -> None:
    """Create a project whose settings have the application, and the first example of its guide."""
    run(python, "-m", "django", "startproject", "project", home)
    (home / "tests").symlink_to(ROOT / "tests")
    page = (GUIDES / application.GUIDE).read_text()
    guide = re.search(r"```python\n(.*?)```", page, flags=re.DOTALL)[1]
    guide += PROCESSES if pool == "processes" else ""
    with (home / "project/settings.py").open("a") as settings:
        settings.write(servers + application.SETTINGS.replace("# The guide\n", guide))
    with (home / "project/urls.py").open("a") as urls:
        urls.write(f"from django.urls import include\nurlpatterns += [{application.URLS}]\n")


def use_application(application, home: Path, python: Path, *, pool: str) -> None:
    """Use one application. Raises ``CalledProcessError`` if a step fails."""
    home.mkdir()
    with ExitStack() as stack:
        server = stack.enter_context(PrivatePostgres(settings={"fsync": "off"}))
        server.create_database("site")
        sink = Controller(Mailbox(home / "mails"), hostname="127.0.0.1", port=free_port())
        sink.start()
        stack.callback(sink.stop)
        servers = SERVERS.format(postgres=server.port, smtp=sink.port)
        start_project(application, home, python, servers=servers, pool=pool)
        environ = {"PATH": os.environ["PATH"], "HOME": str(home), "PYTHONPATH": str(home)}
        environ |= {"LANG": "C.UTF-8", "DJANGO_SETTINGS_MODULE": "project.settings"}
        run(python, "-m", "django", "migrate", "-v0", cwd=home, env=environ)
        run(python, "-m", application.__name__, cwd=home, env=environ)


def main() -> int:
    parser = argparse.ArgumentParser(prog=f"python -m {__package__}", description=__doc__)
    parser.add_argument("name", nargs="?", choices=NAMES, help="without it, all of them")
    parser.add_argument("--pool", choices=POOLS, help="without it, both of them")
    parser.add_argument("--python", default=">=3.15", help="the applications' interpreter")
    options = parser.parse_args()
    for name in [options.name] if options.name else NAMES:
        application = import_module(f"{__package__}.{name}")
        with tempfile.TemporaryDirectory() as temporary:
            folder = Path(temporary)
            install(application.PACKAGE, folder / "venv", options.python)
            for pool in [options.pool] if options.pool else POOLS:
                try:
                    use_application(
                        application, folder / pool, folder / "venv/bin/python", pool=pool
                    )
                except subprocess.CalledProcessError as error:
                    sys.exit(f"FAILED {name} with {pool}: {error}")
                sys.stdout.write(f"PASSED {name} with {pool}\n")
    return 0


if __name__ == "__main__":
    sys.exit(main())
