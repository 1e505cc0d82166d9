"""Finds or installs the programs that the steps of ``noxfile.py`` need.

Programs come from Debian if this process may install packages, and from conda-forge if micromamba
is installed. A test that lacks a program is skipped, and pytest names it at the end of its output.
"""

import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import cache
from pathlib import Path

PATH = os.pathsep.join([os.environ["PATH"], "/usr/sbin"])


def install_from_debian(packages: Mapping[str, str]) -> None:
    """Install the packages of the missing programs. Keys are programs, and values packages."""
    missing = [names for program, names in packages.items() if not shutil.which(program, path=PATH)]
    if missing and _can_use_apt():
        command = ["apt-get", "install", "-qq", "-y", "--no-install-recommends"]
        _run(*command, *" ".join(missing).split())


@cache
def _can_use_apt() -> bool:
    return os.geteuid() == 0 and bool(shutil.which("apt-get")) and _run("apt-get", "update", "-qq")


def without_fsync() -> list[str]:
    """Return the prefix of a command that never waits for the disk. No test cuts the power."""
    install_from_debian({"eatmydata": "eatmydata"})
    return ["eatmydata"] if shutil.which("eatmydata") else []


def _own_folder() -> Path:
    """Return the folder for programs. Under root, servers run as nobody, who must reach it."""
    folder = Path(tempfile.gettempdir()) / "backwave-programs"
    folder.mkdir(mode=0o755, exist_ok=True)
    if folder.lstat().st_uid != os.geteuid():
        raise RuntimeError(f"{folder} belongs to another user: set TMPDIR")
    return folder


def from_conda(*packages: str) -> Path | None:
    """Return a folder with the programs of these packages, or ``None`` without micromamba."""
    prefix = _own_folder() / "-".join(packages).replace("=", "")
    if not (prefix / "conda-meta" / "history").exists():
        if not shutil.which("micromamba"):
            return None
        if not _run("micromamba", "create", "-qy", "-p", prefix, "-c", "conda-forge", *packages):
            shutil.rmtree(prefix, ignore_errors=True)
            raise RuntimeError(f"micromamba could not install {' '.join(packages)}")
    return prefix / "bin"


def find_python(version: str) -> str | None:
    """Return the path of a Python, preferring the one that runs CI."""
    name = f"python{version}"

    def candidates() -> Iterator[str | Path | None]:
        yield Path(sys.base_prefix) / "bin" / name
        package = "python-freethreading" if version.endswith("t") else "python"
        with suppress(RuntimeError):  # conda-forge gets a new Python late.
            yield (folder := from_conda(f"{package}={version.removesuffix('t')}")) and folder / name
        yield shutil.which(name)

    found = (each for each in candidates() if each and shutil.which(each))
    return next((str(each) for each in found if _run(each, "-c", "import sqlite3")), None)


@contextmanager
def mariadb_of_debian_13() -> Iterator[str]:
    """Run MariaDB 11.8 in a folder of its own, and yield its URL. This needs root."""
    install_from_debian({"debootstrap": "debootstrap"})
    root, port = _own_folder() / "trixie", 33118
    inside = ("chroot", str(root))
    options = ("--no-defaults", "--user=root", "--datadir=/data")
    shutil.rmtree(root / "data", ignore_errors=True)
    packages = "--include=mariadb-server-core,mariadb-client-core"
    if not (root / "usr/sbin/mariadbd").exists():
        _run("debootstrap", "--variant=minbase", packages, "trixie", root)
    login = "--auth-root-authentication-method=normal"
    _run(*inside, "mariadb-install-db", *options, "--force", login)
    command = [*inside, "mariadbd", *options, "--socket=/run/socket", f"--port={port}"]
    command += ["--bind-address=127.0.0.1", "--max-connections=300"]
    command += ["--innodb-flush-log-at-trx-commit=2"]
    with subprocess.Popen(command, stderr=subprocess.DEVNULL, env={"PATH": PATH}) as server:
        try:
            create = 'until mariadb -S /run/socket -e "CREATE DATABASE shop"; do sleep 1; done'
            if not _run("timeout", "60", *inside, "sh", "-c", create):
                raise RuntimeError("MariaDB 11.8 did not start")
            yield f"mysql://root@127.0.0.1:{port}/shop"
        finally:
            server.terminate()


def _run(*command: str | Path) -> bool:
    """Run a command, and show its output only if it fails. Return whether it has succeeded."""
    environ = os.environ | {"DEBIAN_FRONTEND": "noninteractive", "PATH": PATH}
    done = subprocess.run(command, env=environ, capture_output=True, text=True, check=False)
    if done.returncode:
        print(f"{command[0]} failed:\n{done.stdout[-2000:]}{done.stderr[-2000:]}")  # noqa: T201
    return done.returncode == 0
