"""Move published applications to Backwave as the guide describes, and use them.

Each gets its own environment, a private PostgreSQL, a mail sink, and a private Redis as its cache.
The install line and the settings are read from the guide. Needs git and redis-server.
"""

import argparse
import os
import re
import shutil
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from importlib import import_module
from itertools import product
from pathlib import Path

from aiosmtpd.controller import Controller
from aiosmtpd.handlers import Mailbox

from testproject.devpostgres import PrivatePostgres, free_port
from tests.support.paths import ROOT
from tests.system.message_brokers.brokers import Redis

GUIDE = (ROOT / "docs/how-to/integrate/come-from-celery.md").read_text()
NAMES = ("nautobot", "pretalx", "pretix")
POOLS = ("prefork", "processes")
#: These settings replace the guide's prefork pool with Backwave's own pool of processes.
PROCESSES = """
CELERY_BROKER_TRANSPORT_OPTIONS["pool"] = "threads"
del CELERY_WORKER_CONCURRENCY
BACKWAVE.setdefault("GROUPS", {}).setdefault("default", {})
BACKWAVE["GROUPS"]["default"] |= {"POOL_TYPE": "processes", "POOL_SIZE": 4}
"""


def run(*command, **options):
    subprocess.run([str(word) for word in command], check=True, **options)


def install(package: str, venv: Path, python: str) -> None:
    """Install the application, and then Backwave as the guide does."""
    uv = (sys.executable, "-m", "uv", "-q")
    if not venv.exists():
        run(*uv, "venv", "--no-python-downloads", "-p", python, venv)
    line = re.search(r"pip install '(.*?)'", GUIDE)[1]
    run(*uv, "pip", "install", "-p", venv, package)
    run(*uv, "pip", "install", "-p", venv, "--reinstall-package=backwave-django", line, cwd=ROOT)


def copy_database(server: PrivatePostgres, source: Path, target: Path) -> None:
    """Copy the files of a cluster. The server keeps its own port."""
    settings = (server.data_dir / "postgresql.conf").read_text()
    server.stop()
    shutil.rmtree(target, ignore_errors=True)
    run("cp", "-a", source, target)
    (server.data_dir / "postgresql.conf").write_text(settings)
    server.start()


def move_application(name: str, directory: Path, python: str, *, pool: str) -> None:
    """Move one application. Raises ``CalledProcessError`` if a step fails."""
    application = import_module(f"{__package__}.{name}")
    home, migrated = directory / "run", directory / "migrated"
    shutil.rmtree(home, ignore_errors=True)
    home.mkdir(parents=True)
    install(application.PACKAGE, directory / "venv", python)
    (home / "tests").symlink_to(ROOT / "tests")
    guide = re.search(r"```python\n(.*?)```", GUIDE, flags=re.DOTALL)[1]
    settings = application.SETTINGS.replace("# The guide\n", guide)
    (home / "moved.py").write_text(settings + (PROCESSES if pool == "processes" else ""))
    with ExitStack() as stack:
        server = stack.enter_context(PrivatePostgres(settings={"fsync": "off"}))
        cache = Redis(home)
        stack.callback(cache.close)
        cache.start()
        sink = Controller(Mailbox(home / "mails"), hostname="127.0.0.1", port=free_port())
        sink.start()
        stack.callback(sink.stop)
        environ = {"PATH": os.environ["PATH"], "HOME": str(home), "PYTHONPATH": str(home)}
        environ |= {"LANG": "C.UTF-8", "DJANGO_SETTINGS_MODULE": "moved", "TESTED_POOL": pool}
        placeholders = {
            "home": home,
            "postgres": server.port,
            "redis": cache.url,
            "smtp": sink.port,
        }
        environ |= {
            key: template.format(**placeholders) for key, template in application.ENVIRON.items()
        }
        module = (directory / "venv" / "bin" / "python", "-m")
        if migrated.exists():
            copy_database(server, migrated, server.data_dir)
        else:
            server.create_database(name)
        run(*module, application.MANAGE, "migrate", "-v0", cwd=home, env=environ)
        copy_database(server, server.data_dir, migrated)
        run(*module, application.__name__, cwd=home, env=environ)


def main() -> int:
    parser = argparse.ArgumentParser(prog=f"python -m {__package__}", description=__doc__)
    parser.add_argument("name", nargs="?", choices=NAMES, help="without it, all of them")
    parser.add_argument("--pool", choices=POOLS, help="without it, both of them")
    parser.add_argument("--keep", type=Path, help="reuse the packages and tables in this folder")
    parser.add_argument("--python", default=">=3.15", help="the applications' interpreter")
    options = parser.parse_args()
    if not Redis.program:
        parser.error("the applications need the program redis-server for their caches")
    with tempfile.TemporaryDirectory() as temporary:
        folder = (options.keep or Path(temporary)).resolve()
        names = [options.name] if options.name else NAMES
        for name, pool in product(names, [options.pool] if options.pool else POOLS):
            try:
                move_application(name, folder / name, options.python, pool=pool)
            except subprocess.CalledProcessError as error:
                sys.exit(f"FAILED {name} with {pool}: {error}")
            sys.stdout.write(f"PASSED {name} with {pool}\n")
    return 0


if __name__ == "__main__":
    sys.exit(main())
