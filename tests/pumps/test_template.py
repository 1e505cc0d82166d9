"""The process that forks a child for each attempt that has one to itself."""

import subprocess
import sys

import pytest

from backwave_django.pumps.own_process import IS_POSSIBLE

# A pump hangs up on a child that has just ended. The template hears of both at once, the end first.
BOTH_AT_ONCE = """
import os, socket, django
django.setup()
from backwave_django.pumps.template import _Template
requests, theirs = socket.socketpair()
(talk, far_talk), (life, far_life) = socket.socketpair(), socket.socketpair()
socket.send_fds(requests, [b"c"], [far_talk.fileno(), far_life.fileno(), 2])
talk.close()
template = _Template(theirs, print)
template._requested()
os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOWAIT)
life.close()
((hung_up, _),) = template._selector.select()
template._wake.send(b".")
template._reap()
hung_up.data()
"""


@pytest.mark.skipif(not IS_POSSIBLE, reason="jobs have their own process only on Linux")
def test_template_survives_an_order_for_a_child_that_has_just_ended(child_environ):
    subprocess.run([sys.executable, "-c", BOTH_AT_ONCE], env=child_environ, check=True, timeout=60)
