"""What the operating system knows about the processes that are measured."""

import contextlib
import os
import platform
import statistics
import sys
from pathlib import Path
from typing import Any

import django
import psutil
from django.db import connection


def cpu_seconds(pid: int) -> float:
    """User and system time of a process, its living descendants and its reaped children."""
    total = 0.0
    with contextlib.suppress(psutil.Error):
        root = psutil.Process(pid)
        for process in (root, *root.children(recursive=True)):
            with contextlib.suppress(psutil.Error):
                times = process.cpu_times()
                total += times.user + times.system
                total += times.children_user + times.children_system
    return total


def context_switches(pid: int) -> int:
    """Voluntary switches of all threads of a process and its descendants. Linux only, else 0."""
    root, total = psutil.Process(pid), 0
    for process in (root, *root.children(recursive=True)):
        for status in Path(f"/proc/{process.pid}/task").glob("*/status"):
            with contextlib.suppress(OSError):
                total += int(status.read_text().split("\nvoluntary_ctxt_switches:")[1].split()[0])
    return total


def memory_mib(pid: int) -> float:
    """Resident memory of a process and its descendants."""
    root = psutil.Process(pid)
    family = (root, *root.children(recursive=True))
    return sum(int(process.memory_info().rss) for process in family) / 2**20


def private_memory_mib(pid: int) -> float:
    """The memory that only one process uses: the median of a process and its descendants."""
    root, sizes = psutil.Process(pid), []
    for process in (root, *root.children(recursive=True)):
        with contextlib.suppress(psutil.Error):
            sizes.append(int(process.memory_full_info().uss))
    return statistics.median(sizes or [0]) / 2**20


def server_pid() -> int | None:
    """The server's process id, when it runs on this machine and says so."""
    given = os.environ.get("BENCH_SERVER_PID")
    return int(given) if given else None


def postgres_url() -> str:
    """The URL of the contestant's database, for clients that do not use Django."""
    return os.environ["DATABASE_URL"]


def environment() -> dict[str, Any]:
    """Versions and settings that a figure depends on."""
    return {
        "python": platform.python_version(),
        "django": django.get_version(),
        "database": _database(),
        "engine": connection.settings_dict["ENGINE"],
        "tls": _uses_tls(),
        "pooler": os.environ.get("BENCH_POOLER"),
        "cpu": _cpu(),
        "cores": os.cpu_count(),
        "gil": getattr(sys, "_is_gil_enabled", lambda: True)(),
    }


def _database() -> dict[str, str]:
    with connection.cursor() as cursor:
        if connection.vendor == "sqlite":
            cursor.execute("SELECT sqlite_version()")
            return {"name": "SQLite", "version": str(cursor.fetchone()[0])}
        if connection.vendor == "mysql":
            names = ("version", "innodb_flush_log_at_trx_commit", "innodb_buffer_pool_size")
            cursor.execute("SHOW VARIABLES WHERE variable_name IN %s", [names])
            return {"name": connection.display_name, **dict(cursor.fetchall())}
        found = {"name": "PostgreSQL"}
        for name in ("server_version", "fsync", "synchronous_commit", "shared_buffers"):
            cursor.execute(f"SHOW {name}")
            found[name] = str(cursor.fetchone()[0])
        return found


def _uses_tls() -> bool:
    with connection.cursor() as cursor:
        if connection.vendor == "mysql":
            cursor.execute("SHOW SESSION STATUS LIKE 'Ssl_cipher'")
            return bool(cursor.fetchone()[1])
        return connection.vendor == "postgresql" and connection.connection.pgconn.ssl_in_use


def _cpu() -> str:
    with contextlib.suppress(OSError):
        for line in Path("/proc/cpuinfo").read_text().splitlines():
            if line.startswith("model name"):
                return line.partition(":")[2].strip()
    return platform.processor()
