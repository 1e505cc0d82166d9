"""A terminal for commands that show their progress."""

import signal
from io import StringIO


class Terminal(StringIO):
    """Somebody who interrupts the command when the first count appears."""

    def __init__(self, number):
        super().__init__()
        self._number = number

    def isatty(self):
        return True

    def write(self, text):
        if "so far" in text and not self.getvalue():
            signal.raise_signal(self._number)
        return super().write(text)
