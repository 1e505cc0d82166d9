"""Escaping of command output.

Stored strings must not be able to move the cursor or forge a line.
"""

import os
import sys
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, TextIO

from django.core.management.base import BaseCommand, CommandError, OutputWrapper, SystemCheckError
from django.core.management.color import Style

from backwave_django.core.strings import escape_control_chars


class UnescapedString(str):
    """A string that commands print without escaping, such as JSON or a line in colour."""

    __slots__ = ()


class _EscapingOutputWrapper(OutputWrapper):
    def write(self, msg: str = "", *args: Any, **kwargs: Any) -> None:  # type: ignore[override]  # as in Django
        text = msg if isinstance(msg, UnescapedString) else escape_control_chars(msg)
        encoding = getattr(self, "encoding", None) or "utf-8"
        super().write(text.encode(encoding, "backslashreplace").decode(encoding), *args, **kwargs)


class _EscapingStyle:
    """A wrapper of Django's terminal styles that escapes a string before colouring it."""

    def __init__(self, style: Style) -> None:
        self.wrapped = style

    def __getattr__(self, role: str) -> Callable[[str], UnescapedString]:
        apply_style = getattr(self.wrapped, role)
        return lambda text: UnescapedString(apply_style(escape_control_chars(text)))


class EscapedOutputCommand(BaseCommand):
    """A command that escapes control characters in its output.

    Each ``write`` therefore prints exactly one line.
    """

    def __setattr__(self, name: str, value: Any) -> None:
        # Django sets these attributes in several places, depending on the options.
        wrapper_class = {"stdout": _EscapingOutputWrapper, "style": _EscapingStyle}.get(name)
        super().__setattr__(name, value if wrapper_class is None else wrapper_class(value))

    def check(self, *args: Any, **kwargs: Any) -> None:
        """Run the system checks, and keep the line breaks in Django's report."""
        style: Any = self.style
        plain = BaseCommand()
        plain.stdout = self.stdout
        plain.stderr = self.stderr
        plain.style = style.wrapped
        plain.check(*args, **kwargs)

    def run_from_argv(self, argv: list[str]) -> None:
        """Run the command, and exit quietly on a broken pipe.

        That happens when the reader of the output, such as ``head``, exits first.
        """
        try:
            super().run_from_argv(argv)
            sys.stdout.flush()
        except BrokenPipeError:
            # Python flushes the output again when it exits.
            os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
            sys.exit(1)

    def execute(self, *args: Any, **options: Any) -> Any:
        """Run the command, and escape control characters in a ``CommandError`` message."""
        try:
            return super().execute(*args, **options)
        except CommandError as error:
            if not isinstance(error, SystemCheckError):
                error.args = (escape_control_chars(str(error)),)
            raise


def discard_unwritten_output(stream: TextIO) -> None:
    """Drop what a standard stream could not write, or else each later flush would fail again."""
    with suppress(OSError, ValueError), Path(os.devnull).open("wb") as nowhere:
        descriptor = stream.fileno()
        original = os.dup(descriptor)
        try:
            os.dup2(nowhere.fileno(), descriptor)
            stream.flush()
        finally:
            os.dup2(original, descriptor)
            os.close(original)
