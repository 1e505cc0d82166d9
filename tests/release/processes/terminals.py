"""A management command in a real pseudo-terminal."""

import os
import select
import signal
import subprocess
import sys
import termios
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from tests.release.processes.processes import await_death, is_alive
from tests.support.paths import ROOT
from tests.support.waiting import PATIENCE_SECONDS, until

CTRL_C = "\x03"
#: Like a shell, this outlives the command. Otherwise SIGHUP would end what that leaves behind.
_SHELL = """
import os, signal, subprocess, sys
os.login_tty(0)
signal.signal(signal.SIGINT, lambda *_: None)
command = [word for word in sys.argv[1:] if word != "&"]
code = subprocess.call(command, process_group=0 if "&" in sys.argv else None)
print(f"[exit code {code}]", flush=True)
while True:
    signal.pause()
"""


class Terminal:
    """A terminal in which one command runs. ``screen`` is all that it has shown.

    The argument ``&`` starts the command in the background.
    """

    def __init__(self, arguments: Sequence[str], *, environ: Mapping[str, str]) -> None:
        self._keyboard, self._device = os.openpty()
        self._first_modes = termios.tcgetattr(self._device)
        self.screen = ""
        self._position = 0
        self._shell = subprocess.Popen(
            [sys.executable, "-Sc", _SHELL, sys.executable, "-m", "django", *arguments],
            stdin=self._device,
            env={**environ, "TERM": "dumb"},
            cwd=ROOT,
        )

    @property
    def is_usable(self) -> bool:
        """Whether it echoes and edits lines as it did at first."""
        return termios.tcgetattr(self._device) == self._first_modes

    def type(self, keys: str) -> None:
        os.write(self._keyboard, keys.encode())

    def read_until(self, text: str) -> str:
        """Wait for the next ``text``, and return the new output before it."""

        def is_shown() -> bool:
            while select.select([self._keyboard], [], [], 0)[0]:
                self.screen += os.read(self._keyboard, 65_536).decode().replace("\r", "")
            return text in self.screen[self._position :]

        until(lambda: is_shown() or "[exit code" in self.screen, what=f"{text!r} is shown")
        before, found, _ = self.screen[self._position :].partition(text)
        assert found, f"the command ended without showing {text!r}"
        self._position += len(before + found)
        return before

    def ask_debugger(self, line: str) -> str:
        """Enter a line at the debugger's prompt, and return its answer."""
        self.type(f"{line}\n")
        self.read_until("\n")
        return self.read_until("(Pdb) ").strip()

    def wait(self) -> int:
        """Return the command's exit code."""
        self.read_until("[exit code ")
        return int(self.read_until("]"))

    def processes(self) -> list[int]:
        """Return the pids of all that the command has started, and that still runs."""
        pids = []
        for pid in (int(folder.name) for folder in Path("/proc").glob("[0-9]*")):
            with suppress(ProcessLookupError):
                if pid != self._shell.pid == os.getsid(pid) and is_alive(pid):
                    pids.append(pid)
        return pids

    def close(self) -> None:
        for pid in self.processes():
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
            await_death(pid)
        self._shell.kill()
        self._shell.wait(PATIENCE_SECONDS)
        os.close(self._keyboard)
        os.close(self._device)
