"""The stream behind ``ctx.stdout``, which keeps what a terminal would show in the end."""

import re
import threading
from collections.abc import Callable
from io import TextIOBase
from typing import Final

#: Output that does not end with a line break is held back only up to this length.
_MAX_PENDING_CHARS: Final = 100_000
#: Only so much of it is shown early, because a job may flush after every character.
_MAX_SHOWN_CHARS: Final = 2_000
#: Django's commands colour their output if the worker has a terminal, whatever stream they get.
_ESCAPE_SEQUENCE_PATTERN: Final = re.compile(r"\x1b\[[\d;?]*[A-Za-z]")
#: A *redraw* is a carriage return that is not part of a line break. With it, a progress bar (a
#: *bar*) replaces its previous text, or *state*. A line that begins with one counts as a bar.
_REDRAW_PATTERN: Final = re.compile(r"\r(?!\n)")
_REDRAW_IN_FIRST_LINE_PATTERN: Final = re.compile(r".*\r(?!\n)")
_CURSOR_UP: Final = "\x1b[A"


class LineStream(TextIOBase):
    """A text stream that passes on only whole lines, so that no secret is cut in two.

    Whole lines go to ``add_line``. Output that is held back goes to ``show_lines`` when it is
    flushed. A progress bar starts its line again with carriage returns, so each of its states is
    shown, and only the last one is added.
    """

    encoding = "utf-8"

    def __init__(
        self,
        *,
        add_line: Callable[[str], None],
        show_lines: Callable[[list[str]], None],
        mask: Callable[[str], str],
    ) -> None:
        self._add_line = add_line
        self._show_lines = show_lines
        self._mask = mask
        self._pending = ""
        self._lock = threading.RLock()

    def writable(self) -> bool:
        """Return true."""
        return True

    def write(self, text: str) -> int:
        """Write ``text``, and return its length."""
        if not text:
            return 0
        with self._lock:
            # A nested bar draws itself on a lower line, and then moves the cursor up again.
            if self._pending.startswith("\r") and self._pending.endswith(_CURSOR_UP):
                self._pending = ""  # A nested bar gives way to whatever comes next.
            self._mark_redrawn_line(text)
            # Flushing masks all that is held back. That would be too slow for each of the many
            # small writes of something like ``json.dump``.
            begins_with_whole_line = not self._pending and "\n" in text
            self._pending += text
            if self._pending.endswith("\n") or len(self._pending) > _MAX_PENDING_CHARS:
                self._pass_on(len(self._pending))
            elif begins_with_whole_line or _REDRAW_PATTERN.search(text):
                self.flush()
        return len(text)

    def flush(self) -> None:
        """Show the output that is held back."""
        with self._lock:
            if not self._pending:
                return
            self._pending = self._mask(self._pending)
            if _REDRAW_PATTERN.search(self._pending):
                self._keep_only_current_line()
            self._show_lines(self._split(self._pending[-_MAX_SHOWN_CHARS:]))

    def pass_on_whole_lines(self) -> None:
        """Pass on the whole lines that are held back, and show the rest."""
        with self._lock:
            if "\n" in self._pending:
                self._pass_on(self._pending.rfind("\n") + 1)
                self.flush()

    def _keep_only_current_line(self) -> None:
        """Pass on the whole lines, and drop the earlier states of a bar."""
        self._pass_on(self._pending.rfind("\n") + 1)
        if self._pending.startswith("\r"):
            last_state_at = self._pending.rstrip().rfind("\r")
            self._pending = self._pending[max(last_state_at, 0) :]

    def list_unfinished_lines(self) -> list[str]:
        """Return the lines that have not been passed on. This never waits for a writer."""
        return self._split(self._pending)

    def _mark_redrawn_line(self, text: str) -> None:
        """Put a carriage return before the current line if ``text`` redraws it a second time.

        That marks the line as a bar. The carriage returns of a single write may be part of data.
        """
        earlier, line_break, line = self._pending.rpartition("\n")
        if "\r" in line and _REDRAW_IN_FIRST_LINE_PATTERN.match(text):
            self._pending = f"{earlier}{line_break}\r{line}"

    def _pass_on(self, length: int) -> None:
        text = self._pending[:length]
        self._pending = self._pending[length:]
        for line in self._split(text):
            self._add_line(line)

    def _split(self, text: str) -> list[str]:
        text = _ESCAPE_SEQUENCE_PATTERN.sub("", text)
        if len(text.splitlines()) > 1:  # Splitting cuts a secret that has several lines.
            text = self._mask(text)
        lines = text.replace("\r\n", "\n").split("\n")
        states = (_last_state(line) for line in lines)
        return [line for state in states for line in state.splitlines() if line]


def _last_state(line: str) -> str:
    """Return the last state of a bar, and any other line as it is."""
    return line.rstrip().rpartition("\r")[2] if line.startswith("\r") else line
