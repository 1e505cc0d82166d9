"""Record a release: ``python -m tests.release.formats.record [NAME [FOLDER]]``.

The code in FOLDER, or that of this checkout, stores jobs in every state. Its rows go to
``data/NAME.json``, and its public surface replaces ``surface.txt``.
Without a name, the surface is only added to that file.
The tables of MariaDB and MySQL are recorded if their servers are installed.
"""

import json
import os
import re
import socket
import subprocess
import sys
from contextlib import ExitStack, suppress
from pathlib import Path
from tempfile import TemporaryDirectory

from testproject.devmysql import PROGRAMS, MySQLUnavailable, PrivateMySQL
from testproject.devpostgres import PrivatePostgres
from tests.support.paths import ROOT
from tests.support.surface import SURFACE

HERE = Path(__file__).resolve().parent


def run_keeper_module(module, *, folder, code=ROOT, url=None, **environ):
    """Run ``main()`` of a module of the keeper app, in ``folder``, on the package in ``code``."""
    environ = {
        **os.environ,
        "DATABASE_URL": url or f"sqlite:///{folder}/{module}.sqlite3",
        "DJANGO_SETTINGS_MODULE": "keeper.settings",
        "PYTHONPATH": os.pathsep.join(map(str, (code, HERE / "project"))),
        **environ,
    }
    script = f"import django; django.setup(); from keeper.{module} import main; main()"
    subprocess.run([sys.executable, "-c", script], cwd=folder, env=environ, check=True)


def record_surface(code, *, is_release):
    with TemporaryDirectory() as folder:
        run_keeper_module("surface", folder=folder, code=code)
        lines = {*Path(folder, "surface.txt").read_text().splitlines()}
    if not is_release:
        lines |= {*SURFACE.read_text().splitlines()}
    SURFACE.write_text("".join(f"{line}\n" for line in sorted(lines)))


def record_data(name, code):
    with TemporaryDirectory() as folder:
        run_keeper_module("store", folder=folder, code=code, RECORDING="yes", RELEASE=name)
        path = HERE / "data" / f"{name}.json"
        save_rows(folder, path)
        with PrivatePostgres() as server, ExitStack() as servers:
            urls = {"sqlite": None, "postgresql": server.create_database("keeper")}
            for kind in PROGRAMS:
                with suppress(MySQLUnavailable, ImportError):
                    urls[kind] = servers.enter_context(PrivateMySQL(kind)).create_database("keeper")
            for vendor, url in urls.items():
                run_keeper_module("upgrade", folder=folder, url=url, RELEASE=name)
                path.with_suffix(f".{vendor}.txt").write_text(
                    Path(folder, "schema.txt").read_text()
                )


def save_rows(folder, path):
    """Save the rows that a keeper module has left in ``folder``, without hosts and paths."""
    text = Path(folder, "data.json").read_text()
    text = re.sub(rf'"{re.escape(socket.gethostname())}(?=[":])', '"host', text)
    text = re.sub(r'File \\"[^"]*/(keeper|backwave_django)/', r'File \\"\1/', text)
    text = re.sub(r'File \\"/[^"]*/', r'File \\"', text)
    path.write_text(_one_row_in_each_line(json.loads(text)))


def _one_row_in_each_line(data):
    tables = [
        f"{json.dumps(name)}: [\n" + ",\n".join(map(json.dumps, rows)) + "\n]"
        for name, rows in data.pop("rows").items()
    ]
    return f'{json.dumps(data)[:-1]}, "rows": {{\n' + ",\n".join(tables) + "\n}}\n"


if __name__ == "__main__":
    code = Path(sys.argv[2]).resolve() if sys.argv[2:] else ROOT
    record_surface(code, is_release=bool(sys.argv[1:]))
    if sys.argv[1:]:
        record_data(sys.argv[1], code)
