"""The shop's own commands as child processes that can be stopped gracefully, also on Windows."""

import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

MANAGE = Path(__file__).resolve().parents[1] / "manage.py"


def start_command(*arguments: str, **options: Any) -> subprocess.Popen[bytes]:
    """Start a management command. ``options`` are those of ``Popen``."""
    if sys.platform == "win32":
        options["creationflags"] = subprocess.CREATE_NEW_PROCESS_GROUP
    return subprocess.Popen([sys.executable, str(MANAGE), *arguments], **options)  # noqa: S603 - this project's own commands


def ask_to_stop(child: subprocess.Popen[bytes]) -> bool:
    """Send SIGTERM, or Ctrl-Break on Windows. Return ``False`` if the child had to be killed."""
    try:
        child.send_signal(getattr(signal, "CTRL_BREAK_EVENT", signal.SIGTERM))
    except OSError:  # Ctrl-Break needs a console
        child.kill()
        child.wait()
        return False
    return True


def interrupt_on_signals() -> None:
    """Let each signal that asks this process to stop raise ``KeyboardInterrupt``."""
    for name in ("SIGTERM", "SIGHUP", "SIGBREAK"):
        if hasattr(signal, name):
            signal.signal(getattr(signal, name), signal.default_int_handler)
