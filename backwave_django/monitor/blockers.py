"""Finds the *blockers* of jobs: the deadlines, pauses, windows, limits and holds in their way.

``backwave_why``, the admin, the alerts and the test harness all use this. A due job has no blocker
exactly when a claim would start it, provided that a pump has a free slot, and that the next slot of
its limit is not reserved for another job. The claim applies the same rules in
``store.sql.blocking``.

A keeper is not blocked by the slots that other keepers keep; see ``core.limits.kept``.
"""

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from datetime import datetime
from enum import StrEnum
from functools import cache, cached_property, partial
from typing import NamedTuple
from uuid import UUID

from django.utils.translation import gettext as _

from backwave_django.conf import get_config
from backwave_django.core.bounds import ALL_QUEUES
from backwave_django.core.celery_names import readable_job_name
from backwave_django.core.limits.keys import parse_queue_key, parse_slot_key
from backwave_django.jobs.declare.registry import declared_limits
from backwave_django.models import Lease, Queue
from backwave_django.models.queue import JobTypePause
from backwave_django.monitor.formats import format_instant
from backwave_django.monitor.keepers import MAX_NAMED_JOBS, describe_keepers
from backwave_django.monitor.limits import (
    LimitView,
    describe_closed_window,
    describe_hold_or_reopening,
    describe_kept_slots,
    describe_limit_source,
    describe_reached_concurrency_limit,
    describe_reached_rate_limit,
    has_limit_key_condition,
    next_window_opening,
    read_limit_views,
)
from backwave_django.monitor.type_pauses import paused_types
from backwave_django.store.sql.blocking import is_pause_active


class BlockerKind(StrEnum):
    """The kind of a blocker. Its value is the code that ``backwave_why`` gives the reason."""

    DEADLINE = "deadline"
    PAUSED = "paused"
    WINDOW = "window"
    LIMIT = "limit"
    RATE = "rate"
    HOLD = "hold"


class Blocker(NamedTuple):
    """Something that keeps jobs from starting, until ``ends_at`` if its end is known.

    ``subject`` names the queue, job type or limit key. ``is_busy`` means that the blocker goes away
    as soon as a running job ends. ``describe`` returns whole sentences, and may query the database.
    """

    kind: BlockerKind
    subject: str
    ends_at: datetime | None
    describe: Callable[[], str]
    is_busy: bool = False
    #: The row of a paused queue, or of ``backwave_pause --all``.
    queue_pause: Queue | None = None


class BlockerFinder:
    """Finds the blockers of jobs in ``queues`` and under ``keys``, at the time ``clock``.

    It reads each table once, when it is first needed, unless the caller passes its ``queue_rows``,
    ``limits`` or ``paused`` job types. Descriptions say who began a pause, and why, only with
    ``pause_details``.
    """

    def __init__(
        self,
        *,
        queues: Collection[str] = (),
        keys: Collection[str] = (),
        clock: datetime,
        pause_details: bool = True,
        queue_rows: Mapping[str, Queue] | None = None,
        limits: Mapping[str, LimitView] | None = None,
        paused: Mapping[str, JobTypePause] | None = None,
    ) -> None:
        self._queues = queues
        self._keys = keys
        self._clock = clock
        self._pause_details = pause_details
        self._read_running_job_ids = cache(_read_running_job_ids)
        self._describe_keepers = cache(partial(describe_keepers, clock=clock))
        # These assignments fill the cached properties below, which then read nothing.
        if queue_rows is not None:
            self._queue_rows = queue_rows
        if limits is not None:
            self.limits = limits
        if paused is not None:
            self._paused_types = paused

    @cached_property
    def limits(self) -> Mapping[str, LimitView]:
        """The limits of the keys."""
        return read_limit_views(sorted(self._keys), clock=self._clock)

    @cached_property
    def _queue_rows(self) -> Mapping[str, Queue]:
        return Queue.objects.using(get_config().database).in_bulk({ALL_QUEUES, *self._queues})

    @cached_property
    def _paused_types(self) -> Mapping[str, JobTypePause]:
        return paused_types(clock=self._clock)

    def find(
        self,
        *,
        deadline: datetime | None = None,
        wire_name: str | None = None,
        queue: str | None = None,
        keys: Sequence[str] = (),
    ) -> Iterator[Blocker]:
        """Yield what blocks any job that has these properties.

        Besides limit keys, ``keys`` may have the key of a queue's own limit, ``queue:NAME``. It may
        also have slot keys, each of which says that the job needs a free slot of a kept limit.
        ``keys_needed_to_start`` adds those to a job's limit keys.
        """
        if deadline is not None and deadline <= self._clock:
            describe = partial(_describe_missed_deadline, deadline, clock=self._clock)
            yield Blocker(BlockerKind.DEADLINE, "", None, describe)
        if wire_name is not None and (pause := self._paused_types.get(wire_name)):
            yield self._build_pause_blocker(pause)
        if queue is not None:
            yield from self._find_for_queue(queue)
        needs_slot_of = set(map(parse_slot_key, keys))
        for key in keys:
            if parse_slot_key(key) is None:
                yield from self._find_for_key(self.limits[key], needs_slot=key in needs_slot_of)

    def _find_for_queue(self, name: str) -> Iterator[Blocker]:
        queue = self._queue_rows.get(name)
        for row in (self._queue_rows.get(ALL_QUEUES), queue):
            if row is not None and is_paused(row, now=self._clock):
                yield self._build_pause_blocker(row)._replace(queue_pause=row)
        operator_window = None if queue is None else queue.window
        window = operator_window or declared_limits().windows.get(name)
        if window is not None and (opening := next_window_opening(window, now=self._clock)):

            def describe() -> str:
                text = describe_closed_window(name, window, opening, clock=self._clock)
                origin = _("Set by an operator.") if operator_window else _("Set in BACKWAVE.")
                return f"{text} {origin}"

            yield Blocker(BlockerKind.WINDOW, name, opening, describe)

    def _build_pause_blocker(self, pause: Queue | JobTypePause) -> Blocker:
        describe = partial(describe_pause, pause, clock=self._clock, details=self._pause_details)
        return Blocker(BlockerKind.PAUSED, pause.name, pause.paused_until, describe)

    def _find_for_key(self, view: LimitView, *, needs_slot: bool) -> Iterator[Blocker]:
        subject = parse_queue_key(view.key) or view.key
        number = view.number
        if needs_slot and view.are_all_slots_kept:
            describe = partial(self._describe_kept_slots, view)
            yield Blocker(BlockerKind.LIMIT, subject, None, describe, is_busy=view.running > 0)
        elif number is not None and view.running >= number:
            describe = partial(self._describe_full_limit, view)
            yield Blocker(BlockerKind.LIMIT, subject, None, describe, is_busy=number > 0)
        if view.next_start is not None:
            yield Blocker(BlockerKind.RATE, subject, view.next_start, partial(_describe_rate, view))
        describe_hold = partial(describe_hold_or_reopening, view)
        if view.hold is not None:
            yield Blocker(BlockerKind.HOLD, subject, view.hold.until, describe_hold)
        elif view.outage is not None and view.running:
            # For a minute after a hold for an outage, the key's jobs run one at a time.
            yield Blocker(BlockerKind.HOLD, subject, view.outage.slow_until, describe_hold)

    def describe_keepers(self, key: str) -> list[str]:
        """Return a description of each job that keeps a slot, if all slots of ``key`` are kept."""
        view = self.limits.get(key)
        return self._describe_keepers(key) if view and view.are_all_slots_kept else []

    def _describe_kept_slots(self, view: LimitView) -> str:
        assert view.effective.number_from is not None
        source = describe_limit_source(view.key, view.effective.number_from)
        return " ".join([describe_kept_slots(view), source, *self._describe_keepers(view.key)])

    def _describe_full_limit(self, view: LimitView) -> str:
        assert view.effective.number_from is not None
        sentences = [describe_reached_concurrency_limit(view)]
        running = self._read_running_job_ids(view.key)
        params = {"jobs": ", ".join(map(str, running[:MAX_NAMED_JOBS]))}
        if len(running) > MAX_NAMED_JOBS:
            sentences.append(_("Held by %(jobs)s and others.") % params)
        elif running:
            sentences.append(_("Held by %(jobs)s.") % params)
        return " ".join([*sentences, describe_limit_source(view.key, view.effective.number_from)])


def is_paused(queue: Queue, *, now: datetime) -> bool:
    """Return whether ``queue`` is paused at ``now``. A pause with an end expires by itself."""
    return queue.paused and is_pause_active(queue.paused_until, now=now)


def describe_pause(pause: Queue | JobTypePause, *, clock: datetime, details: bool = True) -> str:
    """Describe a pause and when it ends.

    With ``details``, the description also says who began the pause, when and why.
    """
    if isinstance(pause, JobTypePause):
        sentences = [_("Job type %(type)s is paused.") % {"type": readable_job_name(pause.name)}]
    elif pause.name == ALL_QUEUES:
        sentences = [_("All queues and schedules are paused.")]
    else:
        sentences = [_("Queue %(queue)s is paused.") % {"queue": pause.name}]
    if details and pause.paused_at is not None:
        params = {"who": pause.paused_by, "when": format_instant(pause.paused_at, now=clock)}
        text = (
            _("%(who)s paused it %(when)s.") if pause.paused_by else _("The pause began %(when)s.")
        )
        sentences.append(text % params)
    if details and pause.pause_reason:
        sentences.append(_("Reason: “%(reason)s”.") % {"reason": pause.pause_reason})
    if pause.paused_until is not None:
        end = format_instant(pause.paused_until, now=clock)
        sentences.append(_("The pause ends %(end)s.") % {"end": end})
    return " ".join(sentences)


def _describe_missed_deadline(deadline: datetime, *, clock: datetime) -> str:
    text = _("The deadline passed %(time)s. The next maintenance sweep expires the job.")
    return text % {"time": format_instant(deadline, now=clock)}


def _describe_rate(view: LimitView) -> str:
    assert view.next_start is not None
    assert view.effective.rate_from is not None
    text = describe_reached_rate_limit(view, view.next_start, clock=view.clock)
    return f"{text} {describe_limit_source(view.key, view.effective.rate_from)}"


def _read_running_job_ids(key: str) -> list[UUID]:
    """Return up to ``MAX_NAMED_JOBS + 1`` jobs that are running under the limit of ``key``."""
    queue = parse_queue_key(key)
    # A lease with a ``leader`` shares another job's batch call, and takes no slot.
    leases = Lease.objects.using(get_config().database).filter(leader=None)
    holding_leases = (
        leases.filter(has_limit_key_condition(key)) if queue is None else leases.filter(queue=queue)
    )
    return sorted(
        holding_leases.order_by("job_id").values_list("job_id", flat=True)[: MAX_NAMED_JOBS + 1]
    )
