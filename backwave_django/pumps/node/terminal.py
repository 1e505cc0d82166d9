"""The terminal in which a worker runs.

A debugger's prompt turns off the terminal's echo and line editing. If the process ends at that
prompt, nothing else turns them on again.
"""

import os
import sys
from contextlib import suppress
from typing import Any, Final

if sys.platform == "win32":
    import ctypes.wintypes
    import msvcrt
else:
    import termios

_STDIN: Final = 0
#: The modes that ``save_terminal_modes`` has read, if any.
_saved_modes: Final[list[Any]] = []


def has_terminal() -> bool:
    """Return whether this process reads from a terminal."""
    if sys.platform == "win32" and os.isatty(_STDIN):  # There, that is also true of NUL.
        handle = ctypes.wintypes.HANDLE(msvcrt.get_osfhandle(_STDIN))
        mode = ctypes.wintypes.DWORD()
        return bool(ctypes.windll.kernel32.GetConsoleMode(handle, ctypes.byref(mode)))
    return os.isatty(_STDIN)


def is_in_background() -> bool:
    """Return whether reading its terminal would suspend this process, as after a shell's ``&``."""
    try:
        return os.name == "posix" and os.tcgetpgrp(_STDIN) != os.getpgrp()
    except OSError:
        return False


def save_terminal_modes() -> None:
    """Remember the terminal's modes, if this process is in its foreground."""
    if _is_in_foreground():
        with suppress(termios.error):
            _saved_modes[:] = termios.tcgetattr(_STDIN)


def restore_terminal_modes() -> None:
    """Set the saved modes again, if there are any. Safe in a signal handler."""
    if _saved_modes and _is_in_foreground():
        with suppress(termios.error):
            termios.tcsetattr(_STDIN, termios.TCSANOW, _saved_modes)


def _is_in_foreground() -> bool:
    # In the background, the modes are another program's, and setting them suspends this one.
    try:
        return os.name == "posix" and os.tcgetpgrp(_STDIN) == os.getpgrp()
    except OSError:
        return False
