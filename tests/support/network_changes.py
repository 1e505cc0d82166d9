"""Keeps changes to this machine's network interfaces apart from page loads in other processes.

Chromium aborts its requests with ERR_NETWORK_CHANGED whenever an address appears or disappears.
"""

import fcntl
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

#: Nothing tells us when a browser has noticed a change.
_SECONDS_TO_NOTICE = 0.5


@contextmanager
def stable_network() -> Iterator[None]:
    """Make other tests wait with their changes until the block ends."""
    with Path(__file__).open() as lock:
        fcntl.flock(lock, fcntl.LOCK_SH)
        yield


@contextmanager
def changing_network() -> Iterator[None]:
    """Run a block while no browser is loading a page."""
    with Path(__file__).open() as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield
        threading.Event().wait(_SECONDS_TO_NOTICE)
