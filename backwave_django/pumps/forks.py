"""Makes sure that processes which a job function forks can end.

A fork is a copy of the worker, which causes two problems. It inherits the worker's SIGTERM handler,
so that signal would not end it. And if it returns from the job function, it goes on as a second
worker. ``default_sigterm_in_forks`` solves the first problem, and ``exit_if_forked`` the second.
"""

import os
import signal
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from typing import Final

#: A thread-safe counter, with one entry for each open ``default_sigterm_in_forks`` block.
_active_job_runners: Final[list[None]] = []


class _ForkingThread(threading.local):
    """What a thread has changed for the duration of its fork."""

    has_blocked_sigterm = False


_forking_thread: Final = _ForkingThread()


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
        os.register_at_fork(
            before=_block_sigterm, after_in_parent=_unblock_sigterm, after_in_child=_reset_sigterm
        )


def _block_sigterm() -> None:
    """Block SIGTERM during a fork, because the inherited handler would swallow an early one."""
    if _active_job_runners:
        already_blocked = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
        _forking_thread.has_blocked_sigterm = signal.SIGTERM not in already_blocked


def _unblock_sigterm() -> None:
    if _forking_thread.has_blocked_sigterm:
        _forking_thread.has_blocked_sigterm = False
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGTERM])


def _reset_sigterm() -> None:
    if _active_job_runners:
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
    _unblock_sigterm()


def exit_if_forked(original_pid: int) -> None:
    """Exit if this process's ID is not ``original_pid``, because a job function has forked it.

    Call this after a job function returns. The fork is a copy of a worker. It would report the
    attempt a second time and wait for jobs forever. It would also close connections that its parent
    still uses.
    """
    if os.getpid() != original_pid:
        os.write(2, b"backwave: ended a forked process that returned from its job function\n")
        os._exit(1)
