"""Finds the kept limits whose keepers will not free a slot by themselves.

A keeper may wait a day for an approval, or sleep for a month, and neither is an incident. A job is
*stuck* only if:

- it is running, but has shown no progress for too long,
- it has waited for an event for longer than ``MAX_EVENT_WAIT``,
- it waits in ``ctx.gather`` for a job that is stuck, or
- it needs a slot of a key whose keepers are all stuck.

So a deadlock through gathers, as when a keeper's parts need its own slot, is found at once. A
deadlock through events looks like a wait for an approval at first.
"""

from collections.abc import Collection, Sequence
from datetime import datetime, timedelta
from itertools import batched
from typing import Final
from uuid import UUID

from backwave_django.core.lifecycle.checkpoints import Wait, WaitKind
from backwave_django.core.lifecycle.states import JobState
from backwave_django.core.limits.kept import list_requested_slots
from backwave_django.monitor.keepers import UnfinishedJob, read_keepers, read_unfinished_parts
from backwave_django.monitor.limits import read_limit_views
from backwave_django.store import default_store
from backwave_django.store.checkpoints import read_waits

#: How long a keeper may wait for an event, unless ``MAX_WAIT`` allows more. This covers a weekend.
MAX_EVENT_WAIT: Final = timedelta(days=3)
_KEYS_PER_READ: Final = 100
_MAX_KEEPERS_PER_READ: Final = 5_000
#: How many unfinished parts of a gather are read. A few are enough: the parts that are not stuck
#: finish, so a later check comes to one that is.
_MAX_PARTS: Final = 10
#: How many gathers one check follows. Any others count as making progress.
_MAX_GATHERS: Final = 100


class StuckKeyFinder:
    """Finds stuck keys at the time ``clock``, given the IDs of the ``hung`` jobs."""

    def __init__(self, hung: Collection[UUID], *, max_wait: timedelta, clock: datetime) -> None:
        self._hung = hung
        self._clock = clock
        self._overdue_before = clock - max(max_wait, MAX_EVENT_WAIT)
        self._keepers: dict[str, list[UnfinishedJob]] = {}
        self._waits: dict[UUID, Sequence[Wait]] = {}
        self._gathers_left = _MAX_GATHERS

    def find_first(self, full_keys: Sequence[str]) -> str | None:
        """Return the first of these keys that is stuck, or ``None``."""
        for keys in batched(full_keys, _KEYS_PER_READ, strict=False):
            self._load_keepers(keys)
            for key in keys:
                if self._are_keepers_stuck(key, path=frozenset()):
                    return key
        return None

    def _load_keepers(self, keys: Sequence[str]) -> None:
        keepers = read_keepers(keys, limit=_MAX_KEEPERS_PER_READ)
        if len(keepers) == _MAX_KEEPERS_PER_READ and len(keys) > 1:
            # Some were left out, and they may be the ones that make progress.
            for key in keys:
                self._load_keepers([key])
            return
        self._keepers |= {key: [] for key in keys}
        for keeper in keepers:
            self._keepers[keeper.kept_key or ""].append(keeper)
        self._load_waits(keepers)

    def _load_waits(self, jobs: Sequence[UnfinishedJob]) -> None:
        if asleep := [job.id for job in jobs if job.ran_until and job.due_at > self._clock]:
            self._waits |= read_waits(default_store(), asleep)

    def _are_keepers_stuck(self, key: str, *, path: frozenset[str]) -> bool:
        """Return whether a key has keepers, and all of them are stuck.

        ``path`` has the keys whose keepers are waiting for this one. If the key is among them, they
        wait for each other in a cycle.
        """
        if key in path:
            return True
        keepers = self._keepers[key]
        return bool(keepers) and all(self._is_stuck(job, path=path | {key}) for job in keepers)

    def _is_stuck(self, job: UnfinishedJob, *, path: frozenset[str]) -> bool:
        if job.state is JobState.LEASED:
            return job.id in self._hung
        if job.state is JobState.AWAITING:
            return self._is_any_part_stuck(job, path=path)
        if job.due_at <= self._clock:
            keys_without_slot = list_requested_slots(job.limit_key)
            return any(self._is_key_stuck(key, path) for key in keys_without_slot)
        kinds = {wait.kind for wait in self._waits.get(job.id, ())}
        is_overdue = job.ran_until is not None and job.ran_until < self._overdue_before
        return WaitKind.EVENT in kinds and is_overdue

    def _is_any_part_stuck(self, job: UnfinishedJob, *, path: frozenset[str]) -> bool:
        if not self._gathers_left:
            return False
        self._gathers_left -= 1
        parts = read_unfinished_parts(job.id, limit=_MAX_PARTS)
        self._load_waits(parts)
        return any(self._is_stuck(part, path=path) for part in parts)

    def _is_key_stuck(self, key: str, path: frozenset[str]) -> bool:
        """Like ``_are_keepers_stuck``, for a key that may not be loaded yet, or not be full."""
        if key not in self._keepers:
            is_full = read_limit_views([key], clock=self._clock)[key].are_all_slots_kept
            self._keepers[key] = []
            if is_full:
                self._load_keepers([key])
        return self._are_keepers_stuck(key, path=path)
