"""Masks the messages of an exception before its traceback is formatted.

The formatted text does not tell a message from a source line, because a message may contain
anything, such as the traceback of another process. An exception group also puts a margin before
each line, which breaks up a document that spans several lines.
"""

from collections.abc import Callable, Iterator
from traceback import TracebackException


def iter_related_reports(report: TracebackException) -> Iterator[TracebackException]:
    """Yield ``report``, and the reports of its chained exceptions and of its groups' members."""
    pending = [report]
    while pending:
        each = pending.pop()
        yield each
        pending += filter(None, (each.__cause__, each.__context__, *(each.exceptions or ())))


def format_with_masked_messages(report: TracebackException, mask: Callable[[str], str]) -> str:
    """Return the traceback with ``mask`` applied to its messages, but not to its frames.

    An exception's notes and the text of a ``SyntaxError`` count as part of its message.
    ``report`` stays masked afterwards.
    """
    for each in iter_related_reports(report):
        message = "".join(each.format_exception_only())
        # The mask of an unclosed string would swallow the last line break.
        _replace_message(each, mask(message.removesuffix("\n")) + "\n")
    return "".join(report.format())


def _replace_message(report: TracebackException, message: str) -> None:
    # A subclass would not do: the reports of causes and members always have the base class.
    vars(report)["format_exception_only"] = lambda **_options: [message]
