"""Makes sure that processes which a job function forks can end."""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from typing import Final

#: One entry for each node or attempt of this process that runs jobs.
_active_job_runners: Final[list[None]] = []


@contextmanager
def default_sigterm_in_forks() -> Iterator[None]:
    """Let SIGTERM end processes that are forked in the block, as ``multiprocessing`` expects.

    They would inherit the handler of the pump or the web server, which does not end them.
    """
    _register_at_fork()
    _active_job_runners.append(None)
    try:
        yield
    finally:
        _active_job_runners.pop()


@cache
def _register_at_fork() -> None:
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(after_in_child=_reset_sigterm)


def _reset_sigterm() -> None:
    if _active_job_runners:
        signal.signal(signal.SIGTERM, signal.SIG_DFL)


def exit_if_forked(original_pid: int) -> None:
    """Exit if this process's ID is not ``original_pid``, because a job function has forked it.

    Call this after a job function returns. The fork is a copy of a worker. It would report the
    attempt a second time and wait for jobs forever. It would also close connections that its parent
    still uses.
    """
    if os.getpid() != original_pid:
        os.write(2, b"backwave: ended a forked process that returned from its job function\n")
        os._exit(1)
