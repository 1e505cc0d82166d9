"""Job types: how often each ran, how often it failed, and how long that took."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime
from typing import Any, NamedTuple

from backwave_django.jobs.declare.job_type import JobType
from backwave_django.jobs.declare.registry import MAIL_TYPE, registry
from backwave_django.monitor.stats.attempts import DAY, WEEK, History, Span, histories, history


class TypeView(NamedTuple):
    """A job type with its attempts."""

    name: str
    history: History

    @property
    def declared(self) -> JobType[..., Any] | None:
        """The job type; ``None`` for one that only other processes know."""
        return registry.find(self.name) if self.name == MAIL_TYPE else registry.declared(self.name)

    @property
    def runnable(self) -> JobType[..., Any] | None:
        """The job type, if users may run jobs of it."""
        return self.declared if self.declared is not None and self.declared.schedulable else None


def type_views(*, clock: datetime, span: Span = DAY) -> Sequence[TypeView]:
    """Return the job types that ran in a span or that this process knows.

    Those with the most failures come first, then those that ran most often.
    """
    found = histories(span, clock=clock, by="wire_name")
    names = sorted({*found, *(each.wire_name for each in registry.all())})
    names.sort(key=lambda name: (-found[name].total.failed, -found[name].total.number))
    return [TypeView(name, found[name]) for name in names]


def type_view(name: str, *, clock: datetime, span: Span = DAY) -> TypeView | None:
    """Return one job type; ``None`` if it neither ran in the last week nor is known here."""
    view = TypeView(name, history(span, clock=clock, wire_name=name))
    is_known = view.declared is not None or view.history.total.number
    return view if is_known or history(WEEK, clock=clock, wire_name=name).total.number else None
