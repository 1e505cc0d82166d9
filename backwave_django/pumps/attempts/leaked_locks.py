"""Releases the locks that an interrupted thread has left behind.

An exception that is raised from outside can land between a library's ``acquire()`` and its ``try``.
The lock then stays taken, and every other thread hangs at its next import, log line or call of
``gettext``. Most of these locks are reentrant, so only the thread that holds one can release it,
and it is safe to try them all.
"""

import _imp
import logging
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import lru_cache
from traceback import walk_tb
from types import ModuleType
from typing import Any, Final

from asgiref.local import Local
from django.utils.connection import BaseConnectionHandler

_RLOCK_CLASS: Final = type(threading.RLock())
#: In newer versions of asgiref, this is a subclass of ``Local``.
_LOCAL_CLASS: Final = type(Local())
#: When many jobs time out together, only the first has to search.
_search_lock: Final = threading.Lock()


def release_leaked_locks() -> None:
    """Release the shared locks that this thread still holds after an interruption.

    Unless the job has caught the interrupting exception, call this while that exception is being
    handled. No function on the call stack may be holding one of these locks on purpose.
    """
    _release_completely(_imp.release_lock)
    _release_interrupted_condition(sys.exception())
    with _search_lock:
        locks_of_locals = _find_locks_of_locals(len(sys.modules))
    for lock in (*_find_locks_of_logging(), *locks_of_locals):
        if isinstance(lock, _RLOCK_CLASS):
            _release_completely(lock.release)


def _release_completely(release: Callable[[], None]) -> None:
    with suppress(RuntimeError):  # This thread does not hold the lock, or no longer does.
        while True:
            release()


def _release_interrupted_condition(error: BaseException | None) -> None:
    """Release a ``Condition`` if ``error`` has come between its lock and its ``with`` block.

    Queues and events are built on one, such as the queue of logging's ``QueueHandler``. Their locks
    have no owner, so only the traceback can tell that this thread holds one.
    """
    frames = list(walk_tb(error.__traceback__)) if error else []
    if not frames:
        return
    frame, line = frames[-1]
    # ``Condition.__enter__`` and ``__exit__`` each have one statement. If the exception came before
    # that statement, the traceback points to the ``def`` line. Otherwise the statement has run.
    has_run = line != frame.f_code.co_firstlineno
    was_acquired = frame.f_code is threading.Condition.__enter__.__code__ and has_run
    was_not_released = frame.f_code is threading.Condition.__exit__.__code__ and not has_run
    if was_acquired or was_not_released:
        with suppress(RuntimeError):
            frame.f_locals["self"].release()


def _find_locks_of_logging() -> Iterator[Any]:
    yield logging._lock  # type: ignore[attr-defined]  # noqa: SLF001 - it has no public name
    for reference in tuple(logging._handlerList):  # type: ignore[attr-defined]  # noqa: SLF001 - likewise
        yield getattr(reference(), "lock", None)


@lru_cache(maxsize=1)
def _find_locks_of_locals(_module_count: int) -> list[Any]:
    """Return the attributes of each global ``asgiref.Local``, because they include its lock.

    Django keeps the language and much else in such objects, and so do other libraries. The garbage
    collector could list them, but it would stall all threads on a large heap, and it misses
    whatever ``gc.freeze()`` has set aside. So this searches the modules. The argument is only the
    cache's key, so that the search is repeated after an import.
    """
    found = [value for value in _iter_global_objects() if type(value) is _LOCAL_CLASS]
    return [attribute for local in found for attribute in vars(local).values()]


def _iter_global_objects() -> Iterator[object]:
    """Yield the globals of all modules, and the attributes of classes and handlers among them."""
    # ``isinstance`` would load lazy objects, and ``vars`` would load lazy modules.
    for module in tuple(sys.modules.values()):
        if not issubclass(type(module), ModuleType):
            continue
        for value in tuple(object.__getattribute__(module, "__dict__").values()):
            yield value
            if issubclass(type(value), type | BaseConnectionHandler):
                yield from tuple(vars(value).values())
