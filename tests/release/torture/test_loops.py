"""How the processes of a run are stopped."""

import subprocess
import sys

from tests.support.paths import ROOT
from tests.support.waiting import PATIENCE_SECONDS

SIGNAL_AT_EACH_LINE = """
import signal, sys
from tests.release.torture.actors.loops import StopCondition

def interrupt(frame, event, argument):
    signal.raise_signal(signal.SIGTERM)
    return interrupt

stop = StopCondition()
sys.settrace(interrupt)
goes_on = stop.pause(600)
sys.settrace(None)
print(goes_on, stop.pause(600))
"""


def test_sigterm_ends_a_pause_wherever_it_interrupts_it():
    command = [sys.executable, "-c", SIGNAL_AT_EACH_LINE]
    printed = subprocess.check_output(command, cwd=ROOT, text=True, timeout=PATIENCE_SECONDS)
    assert printed == "False False\n"
