"""``RowSchedule``: a declared schedule with ``each``, which builds the jobs of its rows."""

import json
from collections.abc import Sequence
from datetime import datetime, tzinfo
from functools import lru_cache
from hashlib import blake2b
from typing import Any, cast

from django.conf import settings
from msgspec import Struct
from msgspec.structs import replace

from backwave_django.core.cron import load_timezone, normalize_timezone_name
from backwave_django.core.errors import InvalidOption, WrongArguments
from backwave_django.core.lifecycle.job import NewJob
from backwave_django.core.schedules.row_runs import SECOND, RowRun, RunWindow, to_row_key
from backwave_django.core.schedules.rules import (
    ScheduleDate,
    ScheduleRule,
    add_dates,
    format_interval,
)
from backwave_django.core.schedules.schedule import CatchUp
from backwave_django.jobs.declare.registry import AnyJobType
from backwave_django.jobs.each.options import RowOptions
from backwave_django.jobs.enqueue.enqueue import BoundOptions
from backwave_django.jobs.enqueue.signatures import Signature
from backwave_django.jobs.payload.extended_types import SECRET_TAG
from backwave_django.jobs.schedule_arguments import VALIDATION_ANCHOR
from backwave_django.jobs.tags import NO_TAGS, ROW_RUN_TAG, ROW_SCHEDULE_TAG, encode_tags
from backwave_django.jobs.validators import get_timezone_name
lazy from backwave_django.jobs.each.querysets import Row, Rows


class RowSchedule(Struct, frozen=True, kw_only=True):
    """A schedule with ``each``. Its ``rule`` has no dates, and ``timezone`` is as declared."""

    given_name: str | None
    call: Signature
    options: RowOptions
    rule: ScheduleRule
    timezone: str | None
    start_at: ScheduleDate | None
    end_at: ScheduleDate | None
    catch_up: CatchUp
    no_overlap: bool

    @property
    def name(self) -> str:
        """The schedule's name."""
        return self.given_name or self.call.wire_name

    @property
    def job_type(self) -> AnyJobType:
        """The type of its rows' jobs."""
        return cast("AnyJobType", self.call.caller.job_type)

    def read_rows(self, time: datetime) -> Rows:
        """Call ``each``, for the run at ``time``."""
        return Rows(self.call_each(time), self.options)

    def call_each(self, time: datetime) -> object:
        """Return what the project's function returns."""
        return self.options.each(time) if self.options.takes_time else self.options.each()

    def zone_name(self, value: object = None) -> str:
        """Return the zone of a row that has this value. Raises ``InvalidOption``."""
        if value:
            return _normalize_zone(get_timezone_name(value) or "")
        return self.rule.timezone if self.timezone else str(settings.TIME_ZONE)

    def zone_name_or_default(self, value: object) -> str:
        """Return the zone that times a row's run. With an invalid one, that run then fails."""
        try:
            return self.zone_name(value)
        except InvalidOption:
            return self.zone_name()

    def zone(self, value: object = None) -> tzinfo:
        """Return ``zone_name_or_default`` as an object."""
        return load_timezone(self.zone_name_or_default(value))

    def rule_in(self, zone: str) -> ScheduleRule:
        """Return the rule with its dates, for the rows of a zone."""
        rule = replace(self.rule, timezone=zone)
        if not self.options.at:
            return add_dates(rule, start_at=self.start_at, end_at=self.end_at)
        # These dates bound the rows' times, so no look has to lie between them.
        rule = replace(rule, every_seconds=1.0)
        return add_dates(rule, start_at=self.start_at, end_at=self.end_at)

    def list_shapes(self, model_label: str) -> list[str]:
        """Return the ledger's ``shape``, and then what it was under each alias of the job type."""
        names = (self.job_type.wire_name, *self.job_type.aliases)
        rest = (self.encode_sample_call(), model_label, self.options.at)
        return [blake2b(repr((name, rest)).encode(), digest_size=16).hexdigest() for name in names]

    def encode_sample_call(self) -> str:
        """Return a payload with blanks for a row's values. Raises if the job cannot take them."""
        try:
            payload = self.job_type.encode(
                *self._arguments([None] * (1 + len(self.options.fields)))
            )
        except WrongArguments as error:
            error.add_note("With each=, a job gets the row's primary key, and its fields= by name.")
            raise
        if SECRET_TAG in payload:
            hint = "a schedule cannot have secret arguments: let the job function look them up"
            raise InvalidOption("job", self.job_type.wire_name, hint)
        return payload

    def _arguments(self, row: Sequence[Any]) -> tuple[tuple[Any, ...], dict[str, Any]]:
        first = [row[0]] if self.job_type.batch else row[0]
        fields = dict(zip(self.options.fields, row[1:], strict=False))
        return (first, *self.call.args), {**self.call.kwargs, **fields}

    def build_job(self, row: Row, run: RowRun, window: RunWindow, *, now: datetime) -> NewJob:
        """Return the job of a row. This calls the project's code, so it may raise anything."""
        name = self.name
        due_at = None
        if spread := self.options.timing.spread:
            due_at = window.due_at(spread, f"{name} {to_row_key(row[0])}", now=now)
        caller = cast("BoundOptions[Any, Any]", self.call.caller)
        is_batch = self.job_type.batch is not None
        if is_batch:  # Its wait depends on the deadline.
            caller = caller.options(due_at=due_at, deadline=window.closes_at)
        job = caller.new_job(*self._arguments(row), now=lambda: now, include_carried_values=False)
        tags = _encode_run_tags(name, run)
        if job.tags != NO_TAGS:
            tags = encode_tags(json.loads(job.tags) | json.loads(tags))
        # Jobs with different times could not share a call.
        scheduled_for = None if is_batch else window.opens_at
        return replace(
            job, tags=tags, due_at=due_at, deadline=window.closes_at, scheduled_for=scheduled_for
        )

    def describe(self) -> dict[str, str]:
        """Return what operators see of the schedule, even in a process that lacks its code."""
        options, timing = self.options, self.options.timing
        rule = self.rule_in(self.zone_name())
        described = {
            "job": self.job_type.wire_name,
            "rule": self._describe_at() or rule.timetable(anchor=VALIDATION_ANCHOR).describe(),
            "at": options.at,
            "cron": rule.cron,
            "zone": rule.timezone,
            "zone_field": options.zone_field,
            "start": self.start_at,
            "end": self.end_at,
            "within": timing.within and _format_seconds(timing.within),
            "spread": timing.spread and _format_seconds(timing.spread),
            "catch_up": not options.at and self.catch_up,
            "no_overlap": self.no_overlap,
        }
        return {name: str(value) for name, value in described.items() if value}

    def _describe_at(self) -> str:
        at, shift = self.options.at, self.options.timing.shift
        if not shift:
            return at and f"At {at}"
        return f"{_format_seconds(abs(shift))} {'after' if shift > 0 else 'before'} {at}"


_normalize_zone = lru_cache(maxsize=1024)(normalize_timezone_name)


@lru_cache(maxsize=64)
def _encode_run_tags(name: str, run: RowRun) -> str:
    tags = {ROW_SCHEDULE_TAG: name, ROW_RUN_TAG: run.encode()}
    return json.dumps(tags, ensure_ascii=False, separators=(",", ":"))


def _format_seconds(seconds: int) -> str:
    text = format_interval(seconds * SECOND)
    return text if text[0].isdigit() else f"1 {text}"
