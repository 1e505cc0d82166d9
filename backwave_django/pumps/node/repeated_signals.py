"""Tells a second request to stop from a copy of the first."""

import signal
from typing import Final

from backwave_django.pumps.node.terminal import has_terminal

#: One request to stop may arrive several times, as when a platform signals every process, and a
#: launcher such as ``uv run`` passes its own signal on.
_REPEATED_SIGTERM_SECONDS: Final = 5.0
#: Without a terminal, ``uv run`` passes SIGINT on too.
_REPEATED_SIGINT_SECONDS: Final = 1.0


def is_same_request(signum: int, *, seconds_later: float) -> bool:
    """Return whether a second stop signal may be a copy of the first, as under ``uv run``."""
    if signum == signal.SIGTERM:
        return seconds_later <= _REPEATED_SIGTERM_SECONDS
    return seconds_later <= _REPEATED_SIGINT_SECONDS and not has_terminal()
