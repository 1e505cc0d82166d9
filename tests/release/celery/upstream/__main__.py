"""Download Celery's source, and run its tests against a pump.

The files of the tests stay as they are. They get the version of Celery that is installed, a private
PostgreSQL, and a private Redis for the notes that their tasks take. Other arguments go to pytest.
"""

import argparse
import os
import subprocess
import sys
import tarfile
import tempfile
from contextlib import ExitStack
from importlib.metadata import version
from pathlib import Path

from testproject.devpostgres import PrivatePostgres
from tests.release.message_brokers.brokers import Redis
from tests.support.paths import ROOT

FILES = ("t/integration/test_tasks.py", "t/integration/test_canvas.py")


def download(directory: Path) -> Path:
    """Return the folder with the tests of the installed version of Celery."""
    name = f"celery-{version('celery')}"
    pip = [sys.executable, "-m", "pip", "download", "-q", "--no-deps", "--no-binary", "celery"]
    subprocess.run([*pip, "-d", str(directory), name.replace("-", "==")], check=True)
    with tarfile.open(directory / f"{name}.tar.gz") as archive:
        tests = [member for member in archive if member.name.startswith(f"{name}/t/")]
        archive.extractall(directory, members=tests, filter="data")
    return directory / name


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="python -m tests.release.celery.upstream", description=__doc__
    )
    parser.add_argument("--sqlite", action="store_true", help="keep the jobs in SQLite")
    options, rest = parser.parse_known_args()
    if not Redis.program:
        parser.error("Celery's tests need the program redis-server")
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        source, redis = download(directory), Redis(directory)
        stack.callback(redis.close)
        redis.start()
        url = f"sqlite:///{directory / 'db.sqlite3'}"
        if not options.sqlite:
            server = stack.enter_context(PrivatePostgres(settings={"fsync": "off"}))
            url = server.create_database("celery")
        environ = {name: value for name, value in os.environ.items() if "CELERY" not in name} | {
            "DATABASE_URL": url,
            "DJANGO_SETTINGS_MODULE": "tests.release.celery.upstream.settings",
            "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
            "PYTHONPATH": os.pathsep.join([str(ROOT), str(source)]),
            "REDIS_HOST": "127.0.0.1",
            "REDIS_PORT": str(redis.port),
            "SHOP_VAR_DIR": str(directory),
            "TEST_BACKEND": redis.url,
            "TEST_BROKER": "backwave://",
        }
        plugins = ["-p", "pytest_timeout", "-p", "tests.release.celery.upstream.plugin"]
        plugins += ["-p", "celery.contrib.pytest", "-o", "python_classes=test_*", "--timeout=300"]
        command = [sys.executable, "-m", "pytest", "-q", "-ra", *plugins, *FILES, *rest]
        return subprocess.run(command, cwd=source, env=environ, check=False).returncode


if __name__ == "__main__":
    sys.exit(main())
