"""The likely mistakes that only a harness can see, and the failures of a strict one."""

from collections.abc import Iterator
from contextlib import contextmanager
from datetime import timedelta
from inspect import currentframe
from traceback import walk_stack
from typing import Final

from django.core import mail

from backwave_django.core.durations import format_exact_duration
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.jobs.runtime.libraries import get_top_level_package, is_library_file
from backwave_django.logs import mistake_listeners, warn_of_mistake
from backwave_django.testing.schedules import HarnessStore

_MAX_MISTAKES_SHOWN: Final = 5
_TIMEOUT_WARNING: Final = (
    "%s has waited for longer than its timeout of %s, so a worker would have stopped it: give it "
    "a longer timeout, or wait with ctx.snooze()"
)
_REAL_JOBS_WARNING: Final = (
    "%s was opened outside a test, and will really run this database's unfinished jobs, even "
    "before they are due: open it in a test, or on an empty database"
)


class MistakeCollector:
    """Keeps the warnings of likely mistakes while it ``is_enabled``.

    They are raised later, because the code under test might catch an exception.
    """

    def __init__(self, *, is_enabled: bool) -> None:
        self.is_enabled = is_enabled
        self._messages: list[str] = []

    @contextmanager
    def listen(self) -> Iterator[None]:
        """Collect the warnings of all threads inside the block."""
        mistake_listeners.append(self._add)
        try:
            yield
        finally:
            mistake_listeners.remove(self._add)

    def raise_if_any(self) -> None:
        """Raise ``AssertionError`` if there were warnings since the last call."""
        messages = list(dict.fromkeys(self._messages))
        self._messages = []
        if messages:
            listing = "".join(f"\n  {message}" for message in messages[:_MAX_MISTAKES_SHOWN])
            raise AssertionError(f"The strict harness found likely mistakes:{listing}")

    def _add(self, message: str) -> None:
        if self.is_enabled:
            self._messages.append(_locate_project_code() + message)


def _locate_project_code() -> str:
    for frame, line in walk_stack(currentframe()):
        is_ours = get_top_level_package(frame.f_globals.get("__name__")) == "backwave_django"
        if not (is_ours or is_library_file(frame.f_code.co_filename)):
            return f"{frame.f_code.co_filename}:{line}: "
    return ""


def warn_if_timeout_has_passed(
    job: LeasedJob, *, timeout: timedelta | None, waited_for: timedelta
) -> None:
    """Warn if an attempt has spent more virtual time than a worker would allow it."""
    if timeout is not None and waited_for >= timeout:
        warn_of_mistake(_TIMEOUT_WARNING, job.wire_name, format_exact_duration(timeout))


def warn_if_jobs_are_real(store: HarnessStore) -> None:
    """Warn if no test is running, and the database has unfinished jobs."""
    # Django's test runner, its test cases and pytest-django all create the outbox.
    if not hasattr(mail, "outbox") and store.has_unfinished_jobs():
        warn_of_mistake(_REAL_JOBS_WARNING, "Harness()")
