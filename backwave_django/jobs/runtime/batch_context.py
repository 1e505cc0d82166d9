"""The ``ctx`` of a function with ``batch``, of which one call serves several jobs.

The function gets the items of all these jobs in one list. ``ctx.fail`` traces an item back to its
jobs. A job's *position* is its index in ``leased.jobs``.
"""

import json
from collections.abc import Callable, Hashable, Mapping, Sequence
from datetime import datetime
from functools import cached_property
from itertools import chain
from reprlib import repr as abbreviate
from typing import Any, Never
from uuid import UUID

from backwave_django.core.errors import UsageError
from backwave_django.core.signals import Cancelled, Suspended
from backwave_django.core.strings import dict_or_empty
from backwave_django.jobs.runtime.context import JobContext
from backwave_django.jobs.tags import TagValue


class BatchContext(JobContext):
    """A ``JobContext`` that refuses whatever would be true of only one of the call's jobs.

    It does so even if the call has only one job, so that any test finds the mistake.
    """

    def begin_call(
        self,
        lists: Sequence[list[Any]],
        *,
        decode_lists: Callable[[], Sequence[list[Any]]],
        is_atomic: bool,
    ) -> None:
        """Note the items of each job, in the order of ``leased.jobs``.

        ``decode_lists`` returns new copies of these lists, as they were enqueued.
        """
        self._lists = lists
        self._decode_lists = decode_lists
        self._is_atomic = is_atomic
        #: The errors from ``fail``, by the positions of their jobs.
        self.errors: dict[int, BaseException] = {}

    def fail(self, item: object, error: object) -> None:
        """See ``JobContext.fail``."""
        if self._is_atomic:
            raise UsageError(
                "ctx.fail() does not work with atomic=True, where all jobs of a call commit "
                "together: raise the error instead"
            )
        if not isinstance(error, BaseException) or isinstance(error, Cancelled | Suspended):
            raise UsageError(
                f"ctx.fail() needs an exception, not {type(error).__name__}: pass one such as "
                "backwave.GiveUp(reason)"
            )
        positions = self._find_jobs_with(item)
        if not positions:
            raise UsageError(
                f"ctx.fail() got {abbreviate(item)}, which is not in this call: pass an item as "
                f"it was enqueued, such as {abbreviate(next(filter(None, self._lists), [None])[0])}"
            )
        for position in positions:
            self.errors.setdefault(position, error)

    def _find_jobs_with(self, item: Any) -> list[int]:
        """Return the positions of the jobs that have enqueued an item equal to ``item``."""
        lists = self._lists
        if not isinstance(item, Hashable):
            # The function may have changed its items, and so made different ones equal.
            lists, originals = self._originals
            item = originals.get(id(item), item)
        return [position for position, items in enumerate(lists) if item in items]

    @cached_property
    def _originals(self) -> tuple[Sequence[list[Any]], dict[int, object]]:
        """The lists as they were enqueued, and a mapping to their items.

        The mapping's keys are the ``id`` of each item that the function was given.
        """
        lists = self._decode_lists()
        pairs = zip(chain(*self._lists), chain(*lists), strict=True)
        return lists, {id(given): original for given, original in pairs}

    @property
    def job_id(self) -> Never:
        """Raise ``UsageError``. As an idempotency key, the first job's ID would lose items."""
        raise _refuse("ctx.job_id", "build keys from the items, and log ctx.job_ids")

    @property
    def job_ids(self) -> tuple[UUID, ...]:
        """The IDs of all jobs of the call."""
        return tuple(job.job_id for job in self.leased.jobs)

    @property
    def lease_token(self) -> Never:
        """Raise ``UsageError``, because each job has its own."""
        raise _refuse("ctx.lease_token", "keep a version with each item")

    @property
    def deadline(self) -> datetime | None:
        """The earliest deadline of the call's jobs, or ``None``."""
        return min(filter(None, (job.deadline for job in self.leased.jobs)), default=None)

    @property
    def tags(self) -> Mapping[str, TagValue]:
        """The tags that all jobs of the call have, including those that it has added."""
        return {**self._common_tags, **self._added_tags}

    @cached_property
    def _common_tags(self) -> dict[str, TagValue]:
        first, *others = (dict_or_empty(json.loads(job.tags)) for job in self.leased.jobs)
        return {
            name: value
            for name, value in first.items()
            if all(tags.get(name) == value for tags in others)
        }

    @property
    def output(self) -> None:
        """``None``, because the jobs of a batch have no output."""

    @output.setter
    def output(self, _value: object) -> None:
        raise _refuse("ctx.output", "write the results to your own tables")

    # ``JobContext`` reaches parents and steps through these two, so they refuse all such methods.
    @property
    def _ancestors(self) -> Never:
        raise _refuse("reading a parent", "pass what the function needs in the items")

    @property
    def _steps(self) -> Never:
        raise _refuse("a step, wait or chunk", "do that in a job without batch")


def _refuse(what: str, cure: str) -> UsageError:
    return UsageError(f"{what} does not work with batch, where a call serves many jobs: {cure}")
