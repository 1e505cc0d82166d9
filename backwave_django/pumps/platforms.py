"""What the operating system and the kind of threads allow a pump to do.

System checks read this without loading a pump.
"""

import os
import sys
from typing import Final

SUPPORTS_OWN_PROCESS: Final = os.name == "posix"
#: Some features need Linux, such as forking the processes of jobs, and limiting their memory.
IS_LINUX: Final = sys.platform.startswith("linux")


def find_greenlet_patcher() -> str | None:
    """Return "gevent" or "eventlet" if that library has replaced threads with greenlets."""
    gevent, eventlet = (sys.modules.get(name) for name in ("gevent.monkey", "eventlet.patcher"))
    if gevent is not None and gevent.is_module_patched("threading"):
        return "gevent"
    return "eventlet" if eventlet is not None and eventlet.is_monkey_patched("thread") else None
