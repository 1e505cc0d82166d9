"""Notices a function with ``batch`` that keeps being postponed without reporting any progress.

If it meets a 429 at its second request, it sends the items of its first one for ever.
"""

from typing import Final

from backwave_django.core.driver import events as e
from backwave_django.core.lifecycle.batches import BatchKey
from backwave_django.logs import warn_once
from backwave_django.pumps.reporting.attempt_log import AttemptEnd, AttemptObserver

_POSTPONEMENTS_BEFORE_WARNING: Final = 3
_MAX_REMEMBERED_KEYS: Final = 10_000
_WARNING: Final = (
    "calls of %s were postponed three times in a row, with no item done: if the function makes "
    "several requests, call ctx.done(*items) after each, or it will send those items again"
)


class PostponementWatcher(AttemptObserver):
    """Counts the postponements in a row of each batch key. A race only miscounts."""

    def __init__(self) -> None:
        self._counts: dict[str, int] = {}

    def on_attempt_ended(self, end: AttemptEnd) -> None:
        """Count a call that was postponed with no item done, and warn at the third in a row."""
        call = end.job
        key = BatchKey.decode(call.batch_key or "").digest
        count = self._counts.pop(key, 0) + 1
        has_several_items = call.followers or (call.batch_items or 1) > 1
        if not (has_several_items and _is_postponed_in_vain(end.event)):
            return
        if count >= _POSTPONEMENTS_BEFORE_WARNING:
            warn_once(_WARNING, call.wire_name)
        elif len(self._counts) < _MAX_REMEMBERED_KEYS:
            self._counts[key] = count


def _is_postponed_in_vain(event: e.AttemptEnded | None) -> bool:
    match event:
        case e.AttemptSnoozed() | e.AttemptFailed(is_retry_request=True):
            return not (event.items and event.items.has_progressed)
        case _:
            return False
