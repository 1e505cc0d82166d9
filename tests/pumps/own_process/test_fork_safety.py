"""What keeps a process from being forked."""

import json
import socket
import subprocess
import sys
from importlib import import_module

import pytest

pytestmark = pytest.mark.platform("linux")
SLOW = pytest.mark.slow
REPORT = """
import json
from backwave_django.pumps.own_process import fork_safety
found = fork_safety.list_obstacles(excluded_fd=0)
print(json.dumps(found))
"""


@pytest.fixture
def fork_safety():
    return import_module("backwave_django.pumps.own_process.fork_safety")  # Windows cannot.


@pytest.fixture
def find_obstacles_after(child_environ):
    def find(code):
        command = [sys.executable, "-c", f"{code}\n{REPORT}"]
        return json.loads(subprocess.check_output(command, env=child_environ, timeout=60))

    return find


def test_socket_is_named_by_its_address(fork_safety):
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        socket.create_connection(server.getsockname()),
    ):
        address = f"127.0.0.1:{server.getsockname()[1]}"
        found = fork_safety.list_unsafe_files(excluded_fd=0)
    assert {f"connection to {address}", f"socket at {address}"} <= set(found)


def test_unix_socket_is_named_by_its_path(fork_safety, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)  # The whole path may be too long for a socket.
    with (
        socket.create_server("redis.sock", family=socket.AF_UNIX),
        socket.socket(socket.AF_UNIX) as client,
    ):
        client.connect("redis.sock")
        assert "connection to redis.sock" in fork_safety.list_unsafe_files(excluded_fd=0)


@SLOW
def test_shared_memory_of_multiprocessing_does_not_prevent_forks(find_obstacles_after):
    # django-q2 makes such a value when it is imported.
    assert find_obstacles_after("import multiprocessing; v = multiprocessing.Value('i', 0)") == []


@SLOW
def test_threads_that_stop_before_a_fork_do_not_prevent_it(find_obstacles_after):
    assert find_obstacles_after("import numpy; a = numpy.ones((500, 500)); a @ a") == []
