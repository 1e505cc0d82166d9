"""The stream behind ``ctx.stdout``, which turns a job's output into lines for its log.

The log keeps what a terminal would show in the end. A progress *bar* redraws its line with carriage
returns, and each version of that line is a *state*. Only the last state is stored.

A finished line is *added* to the log for good. The unfinished line is only *shown* to people who
follow the running job, and may still change. The job's secrets are masked in both.
"""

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
#: A *redraw* is a carriage return that is not part of a line break. A line that begins with one
#: counts as a bar.
_REDRAW_IN_FIRST_LINE_PATTERN: Final = re.compile(r".*\r(?!\n)")
_CURSOR_UP: Final = "\x1b[A"


class LineStream(TextIOBase):
    """A text stream that passes on only whole lines, so that no secret is cut in two.

    Whole lines go to ``add_line``, and the unfinished line is masked and goes to ``show_lines``
    when it is flushed.

    If flushed output ends with what could be the start of a secret, even one letter, that end is
    held back until more follows. A crash just then loses it. If the job fails just then, an end of
    three or more characters is masked, even if it was an ordinary word.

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
        #: The part of the current line that has been flushed. It is already masked.
        self._line = ""
        #: What follows that part: newer output, or what may be the beginning of a secret.
        self._unmasked = ""
        #: The unfinished line as it was last shown.
        self._shown = ""
        self._lock = threading.RLock()

    def writable(self) -> bool:
        """Return true."""
        return True

    def write(self, text: str) -> int:
        """Write ``text``, and return its length."""
        if not text:
            return 0
        if os.getpid() != self._pid:
            return len(text)
        with self._lock:
            self._recognize_bar(text)
            # Without a flush, an unfinished line is shown only if it is a bar's new state, or this
            # write has begun at the start of a line. Showing every such line would slow down
            # something like ``json.dump``, which writes in many small pieces.
            shows_rest = "\r" in text or not (self._line or self._unmasked)
            self._unmasked += text
            if "\n" in text or "\r" in text or len(self._unmasked) > _MAX_PENDING_CHARS:
                self._pass_on_whole_lines()
                self._show(self._line if shows_rest else "")
        return len(text)

    def flush(self) -> None:
        """Pass on the whole lines, and show the rest, up to where a secret may have begun."""
        if os.getpid() == self._pid:
            with self._lock:
                if self._unmasked:
                    self._pass_on_whole_lines()
                self._show(self._line)

    def list_unfinished_lines(self, *, is_complete: bool) -> list[str]:
        """Return the lines that have not been passed on. This never waits for a writer.

        Unless the output ``is_complete``, an end that could begin a secret is masked too.
        """
        mask = self._secrets.mask if is_complete else self._secrets.mask_unfinished
        return _split(self._line + mask(self._unmasked))

    def _recognize_bar(self, next_text: str) -> None:
        """Drop the current line if it is a nested bar, or mark it as a bar if it is redrawn."""
        if self._line.startswith("\r") and (self._line + self._unmasked).endswith(_CURSOR_UP):
            # This is a nested bar, drawn on a lower line. It gives way to whatever comes next.
            self._line = self._unmasked = ""
        elif "\r" in self._line and _REDRAW_IN_FIRST_LINE_PATTERN.match(next_text):
            # Carriage returns in a single write may be data. If a second write to the same line has
            # one too, the line is a bar, which the leading carriage return records.
            self._line = f"\r{self._line}"

    def _pass_on_whole_lines(self) -> None:
        """Add the finished lines to the log, and keep the rest as the current line.

        A rest that is too long to hold back counts as finished.
        """
        text, held_back = self._mask_up_to_safe_end()
        whole_lines, _, rest = text.rpartition("\n")
        if len(rest) > _MAX_PENDING_CHARS:
            whole_lines, rest = text, ""
        elif rest.startswith("\r"):  # Keep only the bar's last state that is not blank.
            rest = rest[max(rest.rstrip().rfind("\r"), 0) :]
        self._line, self._unmasked = rest, held_back
        for line in _split(whole_lines):
            self._add_line(line)

    def _mask_up_to_safe_end(self) -> tuple[str, str]:
        """Return the current line with the new output masked, and the end that is held back.

        That end could be the beginning of a secret, so it stays unmasked until more output follows.
        """
        unmasked = _ESCAPE_SEQUENCE_PATTERN.sub("", self._unmasked)
        end = self._secrets.find_safe_end(unmasked)
        new, held_back = unmasked[:end], unmasked[end:]
        if new.endswith("\n") and len(new.splitlines()) == 1:
            return self._line + new, held_back  # The log masks a whole line by its own rules.
        return self._secrets.append_masked(self._line, new), held_back

    def _show(self, line: str) -> None:
        """Show the end of the unfinished line, if it has changed. An empty string clears it."""
        if line != self._shown:
            self._shown = line
            self._show_lines(_split(line[-_MAX_SHOWN_CHARS:]))


def _split(text: str) -> list[str]:
    """Return the non-empty lines of a text, without colours or the earlier states of bars."""
    if text.isprintable():  # Most lines have no control characters.
        return [text] if text else []
    text = _ESCAPE_SEQUENCE_PATTERN.sub("", text).replace(_CURSOR_UP, "")
    states = map(_last_state, text.split("\n"))
    return [line for state in states for line in state.splitlines() if line]


def _last_state(line: str) -> str:
    """Return the last state of a bar, and any other line as it is."""
    return line.rstrip().rpartition("\r")[2] if line.startswith("\r") else line
