"""Releases the locks that an interrupted thread has left behind.

An exception that is raised from outside can land between a library's ``acquire()`` and its ``try``.
The lock then stays taken, and every other thread hangs at its next import, log line or call of
``gettext``. These locks are all reentrant, so only the thread that holds one can release it.
"""

import _imp
import gc
import logging
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any, Final

from asgiref.local import Local

_RLOCK_CLASS: Final = type(threading.RLock())
#: In newer versions of asgiref, this is a subclass of ``Local``.
_LOCAL_CLASS: Final = type(Local())


def release_leaked_locks() -> None:
    """Release the shared locks that this thread still holds after an interruption.

    Call it only where none of the callers can be holding one of them.
    """
    _release_completely(_imp.release_lock)
    for lock in (*_find_locks_of_logging(), *_find_locks_of_locals()):
        if isinstance(lock, _RLOCK_CLASS):
            _release_completely(lock.release)


def _release_completely(release: Callable[[], None]) -> None:
    with suppress(RuntimeError):  # This thread does not hold the lock, or no longer does.
        while True:
            release()


def _find_locks_of_logging() -> Iterator[Any]:
    yield logging._lock  # type: ignore[attr-defined]  # noqa: SLF001 - it has no public name
    for reference in tuple(logging._handlerList):  # type: ignore[attr-defined]  # noqa: SLF001 - likewise
        yield getattr(reference(), "lock", None)


def _find_locks_of_locals() -> Iterator[Any]:
    """Yield the attributes of each ``Local``, in which Django keeps the language and much else.

    Other libraries have such objects too, and only the garbage collector knows them all. The search
    reads the whole heap, which is acceptable once per interruption.
    """
    for referrer in gc.get_referrers(_LOCAL_CLASS):
        if type(referrer) is _LOCAL_CLASS:
            yield from tuple(vars(referrer).values())
