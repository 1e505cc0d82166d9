"""The ``ctx`` of a function with ``batch``."""

import json
from collections.abc import Mapping
from datetime import datetime
from functools import cached_property
from typing import Never
from uuid import UUID

from backwave_django.core.errors import UsageError
from backwave_django.core.signals import Cancelled, Suspended
from backwave_django.core.strings import dict_or_empty
from backwave_django.jobs.runtime.batch_items import CallItems
from backwave_django.jobs.runtime.context import JobContext
from backwave_django.jobs.tags import TagValue


class BatchContext(JobContext):
    """A ``JobContext`` that refuses whatever would be true of only one of the call's jobs.

    It does so even if the call has only one job, so that any test finds the mistake.
    """

    def begin_call(self, items: CallItems, *, is_atomic: bool) -> None:
        """Note where ``done`` and ``fail`` report to."""
        self._items = items
        self._is_atomic = is_atomic

    def done(self, *items: object) -> None:
        """See ``JobContext.done``."""
        self._refuse_if_atomic("ctx.done()", "remove the call")
        self._items.mark_done(items)

    def fail(self, item: object, error: object) -> None:
        """See ``JobContext.fail``."""
        self._refuse_if_atomic("ctx.fail()", "raise the error instead")
        if not isinstance(error, BaseException) or isinstance(error, Cancelled | Suspended):
            raise UsageError(
                f"ctx.fail() needs an exception, not {type(error).__name__}: pass one such as "
                "backwave.GiveUp(reason)"
            )
        self._items.mark_failed(item, error)

    def _refuse_if_atomic(self, what: str, cure: str) -> None:
        if self._is_atomic:
            raise UsageError(
                f"{what} does not work with atomic=True, where all jobs of a call commit "
                f"together: {cure}"
            )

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
