"""The limits of pumps on some systems. System checks read them without loading a pump."""

import os
import sys
from typing import Final

CAN_ISOLATE: Final = os.name == "posix"
#: Only Linux is forked, and only there is memory limited.
IS_LINUX: Final = sys.platform.startswith("linux")
#: The tag of the checks that query the server. Django skips these unless a command asks for them.
SERVER_TAG: Final = "backwave_server"
ONE_PUMP: Final = (
    "An atomic job locks SQLite for writing while it runs, so no other pump could renew its "
    "leases. Run one process with one pump, use PostgreSQL, or remove atomic=True."
)


def find_monkey_patches() -> str | None:
    """Return "gevent" or "eventlet" if that library has replaced threads with greenlets."""
    gevent, eventlet = (sys.modules.get(name) for name in ("gevent.monkey", "eventlet.patcher"))
    if gevent is not None and gevent.is_module_patched("threading"):
        return "gevent"
    return "eventlet" if eventlet is not None and eventlet.is_monkey_patched("thread") else None
