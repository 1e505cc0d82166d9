"""Failure details: the parts of an exception that are stored for debugging.

Every exception gives a readable result. No function here raises.
"""

import os
import traceback
from collections.abc import Callable, Sequence
from functools import lru_cache
from hashlib import blake2b
from pathlib import Path
from types import TracebackType
from typing import Final

import backwave_django
from backwave_django.core.bounds import (
    MAX_ERROR_CLASS_CHARS,
    MAX_MESSAGE_CHARS,
    MAX_TRACEBACK_CHARS,
)
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.lifecycle.outcomes import Failure
from backwave_django.core.strings import is_storable, make_storable
from backwave_django.jobs.masking.quotes import get_attempt_secrets
from backwave_django.jobs.masking.text import mask_text
from backwave_django.jobs.masking.tracebacks import (
    format_with_masked_messages,
    iter_related_reports,
)

#: Backwave's own frames show how a job function was called, never why it failed.
#: The path is spelled as in frames, so no symlink is resolved.
BACKWAVE_PATH_PREFIX: Final = backwave_django.__path__[0] + os.sep
#: The frames in a fingerprint: enough to tell call paths apart, few enough to group well.
_FINGERPRINT_FRAMES: Final = 5
_MAX_CAUSE_CHAIN_LENGTH: Final = 20
#: The middle of a deep recursion is not useful, and formatting it is slow.
_MAX_FRAMES: Final = 200
#: The error class stored for a crash. It is never raised.
_CRASH_ERROR_CLASS: Final = "backwave_django.JobCrashed"
_UNPRINTABLE_FAILURE: Final = Failure(
    "unknown", "<an exception that cannot be shown>", "the traceback cannot be shown\n", "unknown"
)


def failure_from_exception(error: BaseException, job: LeasedJob | None = None) -> Failure:
    """Return ``error`` as a ``Failure``.

    Its strings are truncated and escaped, so that any database can store them. Where they quote
    the declared secrets of ``job``, those are masked. So are the secrets that the messages in the
    traceback name, as in ``token=...``.
    """
    try:
        name = class_name(type(error))
        message = _safe_error_message(error)
        if job is None:
            traceback_text = _format_traceback(error, mask_text)
        else:
            secrets = get_attempt_secrets(job)
            traceback_text = _format_traceback(error, secrets.mask_message_for_storage)
            mask = secrets.mask_for_storage
            message = mask(message, max_chars=MAX_MESSAGE_CHARS)
            traceback_text = mask(traceback_text, max_chars=MAX_TRACEBACK_CHARS)
        return Failure(
            error_class=make_storable(name)[:MAX_ERROR_CLASS_CHARS],
            message=_truncate_and_escape(message, maximum=MAX_MESSAGE_CHARS),
            traceback=_truncate_and_escape(traceback_text, maximum=MAX_TRACEBACK_CHARS),
            fingerprint=_compute_fingerprint(name, _list_innermost_app_frames(error)),
        )
    except BaseException:  # the class itself raises when it is asked for its name
        return _UNPRINTABLE_FAILURE


def failure_from_crash(message: str, traceback_text: str) -> Failure:
    """Return the failure of a job whose process died."""
    traceback = _truncate_and_escape(traceback_text, maximum=MAX_TRACEBACK_CHARS)
    return Failure(
        _CRASH_ERROR_CLASS, message, traceback, _compute_fingerprint(_CRASH_ERROR_CLASS, [message])
    )


def split_traceback(entry: TracebackType | None) -> list[TracebackType]:
    """Return the entries of a traceback, the outermost first."""
    entries = []
    while entry is not None:
        entries.append(entry)
        entry = entry.tb_next
    return entries


def join_traceback(entries: Sequence[TracebackType]) -> TracebackType | None:
    """Return a new traceback that has just these entries, the outermost first."""
    joined = None
    for entry in reversed(entries):
        joined = TracebackType(joined, entry.tb_frame, entry.tb_lasti, entry.tb_lineno)
    return joined


def identify_exception(error: BaseException) -> int | tuple[object, ...]:
    """Return a value that is equal for exceptions that would be stored and retried alike."""
    try:
        frames = [
            (each.tb_frame.f_code, each.tb_lasti) for each in split_traceback(error.__traceback__)
        ]
        chain = (error.__cause__, error.__context__)
        attributes = tuple(vars(error).items())
        key = (type(error), str(error), error.args, chain, attributes, tuple(frames))
        hash(key)
    except Exception:  # It has an attribute such as a list, or its class is broken.
        return id(error)
    return key


def is_printable(error: BaseException) -> bool:
    """Return whether the messages of ``error`` and its causes fit any UTF-8 stream.

    Only then may the exception itself be passed to log handlers. This also tries the other
    operations that logging performs on it, because its class may make any of them raise.
    """
    current: BaseException | None = error
    try:
        for _ in range(_MAX_CAUSE_CHAIN_LENGTH):
            if current is None:
                break
            text = _safe_error_message(current)
            if not is_storable(text):
                return False
            bool(current)  # logging tests its truth, and an exception may override that
            isinstance(current, BaseExceptionGroup)  # the same for its ``__class__``
            cause = current.__cause__
            current = current.__context__ if cause is None else cause
    except BaseException:  # its attributes are the author's code
        return False
    return True


def class_name(error_type: type[BaseException]) -> str:
    """Return the dotted import path of an exception's class."""
    module = getattr(error_type, "__module__", None)
    name = str(getattr(error_type, "__qualname__", error_type.__name__))
    return name if module in {None, "builtins"} else f"{module}.{name}"


def describe_exception(error: BaseException) -> str:
    """Return the class and the message of an exception, as in the last line of its traceback."""
    return f"{class_name(type(error))}: {_safe_error_message(error)}".removesuffix(": ")


def truncate_middle(text: str, *, maximum: int) -> str:
    """Return ``text`` shortened to ``maximum`` characters by cutting out its middle."""
    if len(text) <= maximum:
        return text
    return _join_head_and_tail(text, text, excess=len(text) - maximum, maximum=maximum)


def _join_head_and_tail(begin: str, end: str, *, excess: int, maximum: int) -> str:
    """Join the start of ``begin`` and the end of ``end``, of a text that is ``excess`` too long.

    The result has ``maximum`` characters. A notice in the middle says how many were cut, and the
    start gets two thirds of the remaining space.
    """
    notice = _build_cut_notice(excess)
    head = (maximum - len(notice)) * 2 // 3
    tail = maximum - len(notice) - head
    return f"{begin[:head]}{notice}{end[-tail:]}"


def _build_cut_notice(excess: int) -> str:
    """Return the notice for a cut of ``excess`` characters, and of those that it displaces."""
    displaced = 0
    # Counting the displaced characters may add a digit, which displaces one more.
    while True:
        notice = f"\n... {excess + displaced:,} characters cut ...\n"
        if len(notice) == displaced:
            return notice
        displaced = len(notice)


def _truncate_and_escape(text: str, *, maximum: int) -> str:
    """Cut ``text`` to ``maximum`` characters, and escape those that a database would refuse."""
    if len(text) <= maximum:
        # Escaping can make the text too long after all.
        return truncate_middle(make_storable(text), maximum=maximum)
    # Only the two ends can be kept, so the middle of a huge text is never escaped. Escapes in
    # those ends displace further characters, which the notice does not count.
    begin = make_storable(text[:maximum])
    end = make_storable(text[-maximum:])
    return _join_head_and_tail(begin, end, excess=len(text) - maximum, maximum=maximum)


def _safe_error_message(error: BaseException) -> str:
    for to_string in (str, repr):
        try:
            text = to_string(error)
        except BaseException:  # noqa: S112 - job code may raise anything
            continue
        return text
    return f"<{type(error).__name__} that cannot be shown>"


def _format_traceback(error: BaseException, mask_message: Callable[[str], str]) -> str:
    try:
        report = traceback.TracebackException.from_exception(
            error, limit=-_MAX_FRAMES, compact=True
        )
        _drop_own_frames(report)
        return format_with_masked_messages(report, mask_message)
    except BaseException:  # deep groups, no memory, hostile attributes
        return f"{class_name(type(error))}: the traceback cannot be shown\n"


def _drop_own_frames(report: traceback.TracebackException) -> None:
    """Remove Backwave's frames from ``report``, its causes and its members, if they have others."""
    for each in iter_related_reports(report):
        frames = (
            frame for frame in each.stack if not frame.filename.startswith(BACKWAVE_PATH_PREFIX)
        )
        each.stack[:] = list(frames) or each.stack


def _list_innermost_app_frames(error: BaseException) -> list[str]:
    """Return ``file:function`` for the innermost frames of ``error`` outside Backwave.

    Line numbers are left out, so that an edit further up in the file keeps the fingerprint.
    """
    codes = (frame.f_code for frame, _line in traceback.walk_tb(error.__traceback__))
    app_codes = [code for code in codes if not code.co_filename.startswith(BACKWAVE_PATH_PREFIX)]
    return [f"{_file_name(c.co_filename)}:{c.co_name}" for c in app_codes[-_FINGERPRINT_FRAMES:]]


@lru_cache(maxsize=1024)
def _file_name(path: str) -> str:
    return Path(path).name


def _compute_fingerprint(error_class: str, frames: list[str]) -> str:
    text = "\n".join([error_class, *frames])
    return blake2b(text.encode("utf-8", "backslashreplace"), digest_size=8).hexdigest()
