"""The process that forks a child for each attempt that has one to itself."""

import subprocess
import sys

import pytest

# A pump hangs up on a child that has just ended. The server hears of both at once, the end first.
BOTH_AT_ONCE = """
import os, socket, sys, django
django.setup()
sys.argv = [django.__file__]
from backwave_django.pumps.own_process.forkserver import _ForkPolicy, _ForkServer
from backwave_django.pumps.own_process.reseeding import RandomGenerators
policy = _ForkPolicy(request_fd=0)
requests, theirs = socket.socketpair()
(talk, far_talk), (life, far_life) = socket.socketpair(), socket.socketpair()
socket.send_fds(requests, [b"c"], [far_talk.fileno(), far_life.fileno(), 2])
talk.close()
server = _ForkServer(theirs, policy, RandomGenerators())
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
