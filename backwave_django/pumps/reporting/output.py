"""The stream behind ``ctx.stdout``, which keeps what a terminal would show in the end."""

import os
import re
import threading
from collections.abc import Callable
from io import TextIOBase
from typing import Final

from backwave_django.jobs.masking.spellings import KnownSecrets

#: Output that does not end with a line break is held back only up to this length.
_MAX_PENDING_CHARS: Final = 100_000
#: Only so much of it is shown early, because a job may flush after every character.
_MAX_SHOWN_CHARS: Final = 2_000
#: Django's commands colour their output if the worker has a terminal, whatever stream they get.
#: This leaves ``_CURSOR_UP`` in place, because it marks a nested bar.
_ESCAPE_SEQUENCE_PATTERN: Final = re.compile(r"\x1b\[(?!A)[\d;?]*[A-Za-z]")
#: A *redraw* is a carriage return that is not part of a line break. With it, a progress bar (a
#: *bar*) replaces its previous text, or *state*. A line that begins with one counts as a bar.
_REDRAW_IN_FIRST_LINE_PATTERN: Final = re.compile(r".*\r(?!\n)")
_CURSOR_UP: Final = "\x1b[A"


class LineStream(TextIOBase):
    """A text stream that passes on only whole lines, so that no secret is cut in two.

    Whole lines go to ``add_line``, and the unfinished line is masked and goes to ``show_lines``
    when it is flushed. A progress bar starts its line again with carriage returns, so each of its
    states is shown, and only the last one is added.

    Only the process ``pid`` can write. A fork may have inherited the lock while it was held.
    """

    encoding = "utf-8"

    def __init__(
        self,
        *,
        add_line: Callable[[str], None],
        show_lines: Callable[[list[str]], None],
        secrets: KnownSecrets,
        pid: int,
    ) -> None:
        self._add_line = add_line
        self._show_lines = show_lines
        self._secrets = secrets
        self._pid = pid
        #: The output that has not been passed on: the flushed part of the current line, which is
        #: already masked, and what follows it. Other threads read both without the lock.
        self._pending = ("", "")
        self._shown = ""
        self._lock = threading.RLock()

    def writable(self) -> bool:
        """Return true."""
        return True

    def write(self, text: str) -> int:
        """Write ``text``, and return its length."""
        if not text or os.getpid() != self._pid:
            return len(text)
        with self._lock:
            line, unflushed = self._pending
            if line.startswith("\r") and (line + unflushed).endswith(_CURSOR_UP):
                # This is a nested bar, drawn on a lower line. It gives way to whatever comes next.
                line = unflushed = ""
            elif "\r" in line and _REDRAW_IN_FIRST_LINE_PATTERN.match(text):
                # The carriage returns of one write may be data, but a second such write is a bar.
                line = f"\r{line}"
            self._pending = (line, unflushed + text)
            if "\n" in text or "\r" in text or len(unflushed) > _MAX_PENDING_CHARS:
                # Showing each line as it begins would slow down something like ``json.dump``.
                self._pass_on_whole_lines(shows_rest="\r" in text or not (line or unflushed))
        return len(text)

    def flush(self) -> None:
        """Pass on the whole lines, and show the rest, up to where a secret may have begun."""
        if os.getpid() == self._pid:
            with self._lock:
                self._pass_on_whole_lines(shows_rest=True)

    def list_unfinished_lines(self, *, is_complete: bool) -> list[str]:
        """Return the lines that have not been passed on. This never waits for a writer."""
        line, unflushed = self._pending
        mask = self._secrets.mask if is_complete else self._secrets.mask_unfinished
        return _split(line + mask(unflushed))

    def _pass_on_whole_lines(self, *, shows_rest: bool) -> None:
        line, unflushed = self._pending
        unflushed = _ESCAPE_SEQUENCE_PATTERN.sub("", unflushed)
        ready = unflushed[: self._secrets.find_safe_end(unflushed)]
        # Text is masked before it is split or cut. The log masks one whole line by its own rules.
        is_whole_line = ready.endswith("\n") and len(ready.splitlines()) == 1
        text = line + ready if is_whole_line else self._secrets.append_masked(line, ready)
        whole_lines, _, line = text.rpartition("\n")
        if len(line) > _MAX_PENDING_CHARS:
            whole_lines, line = text, ""
        elif line.startswith("\r"):  # Drop the earlier states of the bar.
            line = line[max(line.rstrip().rfind("\r"), 0) :]
        self._pending = (line, unflushed[len(ready) :])
        for whole_line in _split(whole_lines):
            self._add_line(whole_line)
        shown = line[-_MAX_SHOWN_CHARS:] if shows_rest else ""
        if shown != self._shown:
            self._shown = shown
            self._show_lines(_split(shown))


def _split(text: str) -> list[str]:
    if not text:
        return []
    states = map(
        _last_state, _ESCAPE_SEQUENCE_PATTERN.sub("", text).replace(_CURSOR_UP, "").split("\n")
    )
    return [line for state in states for line in state.splitlines() if line]


def _last_state(line: str) -> str:
    """Return the last state of a bar, and any other line as it is."""
    return line.rstrip().rpartition("\r")[2] if line.startswith("\r") else line
