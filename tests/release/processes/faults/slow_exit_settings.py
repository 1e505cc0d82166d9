"""The fault tests' settings, for a process that has chosen its exit code but is slow to exit.

When its interpreter begins to shut down, it creates the file that ``FIELD_LINGERS`` names. It
continues once a file with the suffix ``.done`` exists too. The children of a supervising parent
exit normally.
"""

import atexit
import os
import sys
import threading
from pathlib import Path

from tests.release.processes.faults.settings import *  # noqa: F403 - the settings of these cases

_PAUSE = threading.Event()


def delay_exit() -> None:
    """Wait during interpreter shutdown until the test lets the process end."""
    marker = Path(os.environ["FIELD_LINGERS"])
    marker.touch()
    done = marker.with_suffix(".done")
    while not done.exists():
        _PAUSE.wait(0.02)


# Settings cannot import CHILD_OPTION, because its module needs the models.
if "--child-of" not in sys.argv:
    atexit.register(delay_exit)
