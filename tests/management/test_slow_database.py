"""The commands that diagnose problems, on a database that is frozen or slow to connect."""

import os
import subprocess
import sys
import threading

import pytest

from tests.release.processes.faults.proxies import DatabaseProxy
from tests.support.paths import ROOT
from tests.support.waiting import until

pytestmark = [pytest.mark.long, pytest.mark.database("postgresql")]


def manage(url, command):
    return subprocess.run(
        [sys.executable, ROOT / "testproject" / "manage.py", command],
        env={**os.environ, "DATABASE_URL": url, "DJANGO_SETTINGS_MODULE": "testproject.settings"},
        capture_output=True,
        text=True,
        timeout=45,
        check=False,
    )


@pytest.mark.parametrize("command", ["doctor", "preflight", "metrics", "status"])
def test_frozen_database_is_reported_in_one_line(postgres_server, command):
    with DatabaseProxy(postgres_server.create_database(f"frozen_{command}")) as proxy:
        proxy.hang()
        result = manage(proxy.url, f"backwave_{command}")
    (line,) = result.stderr.splitlines()
    assert "database" in line
    assert result.returncode == (2 if command == "status" else 1)


def test_slow_connection_is_not_clock_skew(postgres_server):
    def resume_later():
        until(lambda: proxy._sockets)
        threading.Timer(3.5, proxy.resume).start()

    url = postgres_server.create_database("slow_connection")
    manage(url, "migrate").check_returncode()
    with DatabaseProxy(url) as proxy:
        proxy.hang()
        threading.Thread(target=resume_later, daemon=True).start()
        result = manage(proxy.url, "backwave_doctor")
    assert (result.returncode, "clock" in result.stdout) == (0, False), result
