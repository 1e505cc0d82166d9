"""A timeout that is raised in the middle of an import."""

import subprocess
import sys

SCRIPT = """
import _imp, sys, threading, time
from backwave_django.core.driver.commands import CancelReason
from backwave_django.jobs.runtime.cancellation import AttemptSignals
from backwave_django.pumps.attempts.interruption import InterruptGuard

signals = AttemptSignals()
job = threading.Thread(target=InterruptGuard(signals).run, args=[lambda: __import__("colorsys")])
_imp.acquire_lock()  # as another job's import does
job.start()
while sys._current_frames()[job.ident].f_code.co_name != "_get_module_lock":
    time.sleep(0.01)
signals.cancel(CancelReason.TIMEOUT)
_imp.release_lock()
job.join()
print(_imp.lock_held())
"""


def test_other_threads_can_still_import():
    result = subprocess.run(
        [sys.executable, "-c", SCRIPT], capture_output=True, text=True, timeout=60, check=True
    )
    assert "JobTimedOut" in result.stderr
    assert result.stdout == "False\n"
