"""The process that forks a child for each attempt that has one to itself."""

import subprocess
import sys

import pytest

# A pump hangs up on a child that has just ended. The server hears of both at once, the end first.
BOTH_AT_ONCE = """
import os, socket, django
django.setup()
from backwave_django.pumps.own_process.forkserver import _ForkServer
requests, theirs = socket.socketpair()
(talk, far_talk), (life, far_life) = socket.socketpair(), socket.socketpair()
socket.send_fds(requests, [b"c"], [far_talk.fileno(), far_life.fileno(), 2])
talk.close()
server = _ForkServer(theirs, may_fork=True)
server._handle_start_request()
os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOWAIT)
life.close()
((hung_up, _),) = server._selector.select()
server._wakeup_writer.send(b".")
server._reap_children()
hung_up.data()
"""


@pytest.mark.platform("linux")
def test_fork_server_survives_an_order_for_a_child_that_has_just_ended(child_environ):
    subprocess.run([sys.executable, "-c", BOTH_AT_ONCE], env=child_environ, check=True, timeout=60)


SHARED_MEMORY = """
import multiprocessing, django
django.setup()
from backwave_django.pumps.own_process.forkserver import _iter_fork_unsafe_files
value = multiprocessing.Value("i", 0)  # as django-q2 makes when it is imported
assert [*_iter_fork_unsafe_files(excluded_fd=0)] == []
"""


@pytest.mark.cost("slow")
@pytest.mark.platform("linux")
def test_shared_memory_of_multiprocessing_does_not_prevent_forks(child_environ):
    subprocess.run([sys.executable, "-c", SHARED_MEMORY], env=child_environ, check=True, timeout=60)
