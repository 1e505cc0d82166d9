"""The Failures page: each error with its jobs, its first occurrence and its actions.

The page groups failures by exception class, and splits each by error message.

If a gatherer fails with ``PartFailed`` because a part has failed, the page links the two failures.
"""

# Without this, defining the classes below would load the lazy names in their annotations.
from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime
from typing import Any, Final

from django.http import HttpRequest
from django.utils.http import urlencode
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy, ngettext
from msgspec import Struct
from msgspec.structs import replace

from backwave_django import monitor, operations
from backwave_django.admin.base.actions import (
    Action,
    ActionMessage,
    Button,
    ConfirmationDetails,
    RowActionsAdmin,
    nothing_changed_message,
)
from backwave_django.admin.base.pages import ListOnlyAdmin, SinglePageListAdmin
from backwave_django.admin.base.permissions import can_view_sensitive_data, has_perm
from backwave_django.admin.base.visibility import can_view_all_errors
from backwave_django.admin.display import cells
from backwave_django.admin.job_types import PAUSE_ACTION, RESUME_ACTION
from backwave_django.admin.jobs.actions import ACTIONS as JOB_ACTIONS
from backwave_django.core.celery_names import readable_job_name
from backwave_django.core.errors import InvalidOption
from backwave_django.core.strings import strip_invisible
from backwave_django.models import FailureGroup, Job
from backwave_django.monitor.database import statement_timeout
from backwave_django.monitor.formats import format_approximate_duration, format_number
from backwave_django.store.sql.time_limits import StatementTimeout
lazy from backwave_django.monitor.jobs.gatherers import is_part_failure, read_failures_of_parts
lazy from backwave_django.monitor.owners import resolve_owner

#: The maximum number of failures on the page.
MAX_SHOWN: Final = 50
#: The maximum number of characters that the page shows of a message.
_MAX_MESSAGE_CHARS: Final = 400
#: The sizes of the bars in pixels. The template draws each bar 4 wide, which leaves a gap of 1.
_MAX_BAR_HEIGHT: Final = 24
_MIN_BAR_HEIGHT: Final = 2
_BAR_SPACING: Final = 5


class HourlyFailureBar(Struct, frozen=True):
    """One bar of a failure's chart, for the jobs whose last attempt failed in one hour."""

    x: int
    y: int
    height: int


class ErrorMessageRow(Struct, frozen=True):
    """One error message on the Failures page, with its job count and its actions."""

    number: str
    text: str
    jobs_url: str
    job_actions: Sequence[Action[Any]]


class FailureListRow(Struct, frozen=True):
    """One row of the Failures page: the jobs of a type that failed in the same way."""

    row: monitor.FailureGroupSummary
    first_seen: object
    last_seen: object
    #: When the failure came back after it had stopped.
    back: object
    acknowledged: object
    bars: Sequence[HourlyFailureBar]
    jobs_url: str
    #: The description of the trial requeue, if there is one, and the job that requeues the rest.
    trial: str
    rest: Job | None
    sample_url: str
    sample: str
    causes: tuple[str, ...]
    messages: Sequence[ErrorMessageRow]
    #: The jobs that have other messages, or whose messages were not read.
    others: monitor.CappedCount
    job_actions: Sequence[Action[Any]]
    buttons: Sequence[Button]
    #: Whether the job type is paused.
    is_paused: bool
    #: If these jobs are gatherers, the failures of their parts. If they are parts, the failures
    #: that they have caused in their gatherers.
    of_parts: Sequence[monitor.FailureGroupSummary] = ()
    of_gatherers: Sequence[monitor.FailureGroupSummary] = ()


class ErrorGroup(Struct, frozen=True):
    """The rows of the admin's failures page that have the same exception class."""

    name: str
    module: str
    jobs: monitor.CappedCount
    failures: Sequence[FailureListRow]


def _acknowledge_failure(
    row: monitor.FailureGroupSummary, _values: Mapping[str, Any], **actor_and_now: Any
) -> ActionMessage:
    if not operations.acknowledge_failure(row.key, **actor_and_now):
        return nothing_changed_message(_("the failure no longer exists"))
    return ActionMessage(
        _("Acknowledged the failure of %(type)s.") % {"type": readable_job_name(row.wire_name)}
    )


ACKNOWLEDGE_ACTION: Final[Action[monitor.FailureGroupSummary]] = Action(
    name="acknowledge",
    permission="acknowledge_failuregroup",
    label=gettext_lazy("Acknowledge failure"),
    effect=gettext_lazy(
        "Other users will see your name and your note. The jobs are not affected. If the failure "
        "stops and then comes back, the Failures page says so."
    ),
    applies_to=lambda row: not row.is_acknowledged,
    run=_acknowledge_failure,
)


class FailureGroupAdmin(SinglePageListAdmin, ListOnlyAdmin, RowActionsAdmin):
    """The page that lists all current failures, grouped by error."""

    row_actions = (ACKNOWLEDGE_ACTION,)
    audit_target_kind = "failure"

    def get_list_context(self, request: HttpRequest, *, clock: datetime) -> dict[str, Any]:
        """Return the template context, with the failures of all jobs or of one owner's jobs."""
        typed_owner = strip_invisible(request.GET.get("owner", ""))
        context: dict[str, Any] = {
            "sees_jobs": has_perm(request, "view_job"),
            "typed_owner": typed_owner,
        }
        if not typed_owner:
            return context | self._build_failures_context(request, owner=None, clock=clock)
        if not context["sees_jobs"]:
            return context | {"problem": _("To filter by owner, you need “Can view job”.")}
        try:
            owner = resolve_owner(typed_owner)
            with statement_timeout():
                context |= self._build_failures_context(request, owner=owner, clock=clock)
        except InvalidOption as error:
            return context | {"problem": f"{error.option}={error.value}: {error.hint}"}
        except StatementTimeout:
            return context | {"problem": _("The query took longer than 3 seconds and was stopped.")}
        status = monitor.read_owner_status(owner)
        if status != "open":
            context["owner_status"] = monitor.describe_owner_status(status)
        return context

    def _build_failures_context(
        self, request: HttpRequest, *, owner: str | None, clock: datetime
    ) -> dict[str, Any]:
        """Return the largest failures by exception, the acknowledged ones last."""
        all_failures = monitor.read_failure_groups(now=clock, owner=owner)
        rows = sorted(all_failures, key=lambda row: row.is_acknowledged)[:MAX_SHOWN]
        trials = monitor.read_trial_requeues(rows)
        sees_texts = can_view_all_errors([self.admin_site], request)
        messages = monitor.read_failure_messages(rows, owner=owner) if rows and sees_texts else {}
        samples = monitor.read_failure_samples(messages)
        paused = monitor.paused_types(clock=clock) if rows else {}
        errors: dict[str, list[FailureListRow]] = {}
        links = _link_gatherers_with_parts(rows)
        for row in rows:
            extras = messages.get(row.key, ()), samples.get(row.key), trials.get(row.key)
            list_row = self._build_list_row(
                request, row, *extras, is_paused=row.wire_name in paused, owner=owner, clock=clock
            )
            list_row = replace(
                list_row,
                of_parts=[part for gatherer, part in links if gatherer is row],
                of_gatherers=[gatherer for gatherer, part in links if part is row],
            )
            errors.setdefault(row.error, []).append(list_row)
        return {
            "errors": [_build_error_group(error, list_rows) for error, list_rows in errors.items()],
            "left_out": len(all_failures) - len(rows),
            "sees_texts": sees_texts,
            "has_permissions_for_texts": can_view_sensitive_data(request),
        }

    def get_target(
        self, request: HttpRequest, key: str, *, clock: datetime
    ) -> monitor.FailureGroupSummary | None:
        """Return the failure with this key, or ``None`` if no job has it any more."""
        return next((row for row in monitor.read_failure_groups(now=clock) if row.key == key), None)

    def describe_target(
        self, target: monitor.FailureGroupSummary, *, clock: datetime
    ) -> ConfirmationDetails:
        """Describe a failure for the confirmation page: its error and its number of jobs."""
        row = FailureGroup(pk=target.key, wire_name=target.wire_name, error_class=target.error)
        return ConfirmationDetails(row, [target.error, " · ".join(_describe_job_counts(target))])

    def row_url(self, key: object) -> str:
        """Return the URL of a failure's anchor on the page."""
        return f"{self.url('changelist')}#failure-{key}"

    def _build_list_row(
        self,
        request: HttpRequest,
        row: monitor.FailureGroupSummary,
        messages: Sequence[monitor.FailureMessageGroup],
        sample: monitor.FailureSample | None,
        trial: monitor.TrialRequeueResult | None,
        *,
        is_paused: bool,
        owner: str | None,
        clock: datetime,
    ) -> FailureListRow:
        filters = {"type": row.wire_name, "fingerprint": row.fingerprint}
        query = urlencode(filters if owner is None else filters | {"owner": owner})
        group = FailureGroup(pk=row.key, wire_name=row.wire_name, error_class=row.error)
        url = f"{self.url('changelist', model='job')}?{query}"
        shown_messages = messages[: monitor.MAX_MESSAGES]
        other_job_count = max(
            row.total.number - sum(message.number for message in shown_messages), 0
        )
        message_rows = []
        for message in shown_messages:
            # If all jobs have this message, the failure's own actions do the same.
            is_subset = row.total.number > message.number
            message_rows.append(
                ErrorMessageRow(
                    number=format_number(message.number),
                    text=_truncate_message(message.text) or _("No message"),
                    jobs_url=f"{url}&message={message.code}",
                    job_actions=_permitted_bulk_actions(request, message, row) if is_subset else (),
                )
            )
        return FailureListRow(
            messages=message_rows,
            others=monitor.CappedCount(other_job_count, row.total.more),
            row=row,
            first_seen=cells.relative_time_html(row.first_at, now=clock),
            last_seen=cells.relative_time_html(row.last_at, now=clock),
            back=cells.relative_time_html(row.back_at, now=clock),
            acknowledged=cells.relative_time_html(row.acknowledged_at, now=clock),
            bars=_build_hourly_bars(row.hours),
            jobs_url=url,
            trial="" if trial is None else _describe_trial_requeue(trial, clock=clock),
            rest=None if trial is None else trial.rest,
            sample_url="" if sample is None else self.url("change", sample.job_id, model="job"),
            sample="" if sample is None else traceback_excerpt(sample),
            causes=() if sample is None else sample.causes,
            job_actions=_permitted_bulk_actions(request, row, row),
            buttons=[
                *self._job_type_buttons(
                    request, RESUME_ACTION if is_paused else PAUSE_ACTION, row.wire_name
                ),
                *self.get_action_buttons(request, row, group),
            ],
            is_paused=is_paused,
        )

    def _job_type_buttons(
        self, request: HttpRequest, action: Action[Any], name: str
    ) -> list[Button]:
        """Return the button of an action on the job type ``name``, if the user may take it."""
        if not (has_perm(request, "view_jobtype") and has_perm(request, action.permission)):
            return []
        url = self.url(action.name, name, model="jobtype")
        return [Button(action.label, url, name, destructive=False)]


def _link_gatherers_with_parts(
    rows: Sequence[monitor.FailureGroupSummary],
) -> list[tuple[monitor.FailureGroupSummary, monitor.FailureGroupSummary]]:
    """Pair each ``PartFailed`` failure with those of its jobs' parts that are on the page."""
    shown = {(row.wire_name, row.fingerprint): row for row in rows}
    return [
        (row, shown[failure])
        for row in rows
        if is_part_failure(row.error)
        for failure in read_failures_of_parts(row.wire_name, row.fingerprint)
        if failure in shown
    ]


def traceback_excerpt(sample: monitor.FailureSample) -> str:
    """Return the last frames of a traceback and its error.

    If the traceback has no frames, this returns the error message.
    """
    lines = (sample.traceback or "").rstrip().splitlines()
    frames = [number for number, line in enumerate(lines) if line.startswith('  File "')]
    if not frames:
        return _truncate_message(sample.message or "")
    # Start at the last frame but one, or at the only frame. The error is the first line after the
    # last frame that is not indented.
    start = frames[-2:][0]
    end = next((n for n in range(frames[-1], len(lines)) if lines[n][:1].strip()), len(lines))
    return "\n".join([*lines[start:end], _truncate_message("\n".join(lines[end:]))])


def _describe_trial_requeue(trial: monitor.TrialRequeueResult, *, clock: datetime) -> str:
    text = ngettext(
        "%(who)s requeued %(number)d job %(span)s ago: %(succeeded)d succeeded, %(failed)d failed "
        "again, %(waiting)d not run yet.",
        "%(who)s requeued %(number)d jobs %(span)s ago: %(succeeded)d succeeded, %(failed)d failed "
        "again, %(waiting)d not run yet.",
        trial.number,
    )
    params = {
        **trial._asdict(),
        "who": trial.actor_name,
        "span": format_approximate_duration(clock - trial.at),
    }
    if trial.cancelled:
        text += " " + ngettext(
            "%(cancelled)d was cancelled.", "%(cancelled)d were cancelled.", trial.cancelled
        )
    return text % {**params, "number": trial.number}


def _truncate_message(text: str) -> str:
    return text if len(text) <= _MAX_MESSAGE_CHARS else f"{text[:_MAX_MESSAGE_CHARS]}…"


def _permitted_bulk_actions(
    request: HttpRequest,
    row: monitor.FailureGroupSummary | monitor.FailureMessageGroup,
    failure: monitor.FailureGroupSummary,
) -> list[Action[Any]]:
    """Return the bulk actions that the user may take on the jobs of ``row``, the safest first.

    ``row`` is the ``failure`` itself, or one of its error messages.
    """
    affected_by_action = {
        "run_now": row.retrying,
        "requeue": row.dead,
        "dismiss": row.dead,
        "cancel": row.retrying,
    }
    if failure.has_nothing_to_requeue:
        del affected_by_action["requeue"]
    actions = {action.name: action for action in JOB_ACTIONS}
    return [
        actions[name]
        for name, count in affected_by_action.items()
        if count and has_perm(request, "view_job") and has_perm(request, actions[name].permission)
    ]


def _describe_job_counts(row: monitor.FailureGroupSummary) -> Iterator[str]:
    if row.quarantined:
        yield _("%(count)s dead-lettered or quarantined") % {"count": row.dead}
    elif row.dead:
        yield _("%(count)s dead-lettered") % {"count": row.dead}
    if row.retrying:
        yield _("%(count)s being retried") % {"count": row.retrying}


def _build_error_group(error: str, failures: Sequence[FailureListRow]) -> ErrorGroup:
    module, _dot, name = error.rpartition(".")
    number = sum(failure.row.total.number for failure in failures)
    more = any(failure.row.total.more for failure in failures)
    return ErrorGroup(name, module, monitor.CappedCount(number, more=more), failures)


def _build_hourly_bars(hours: Sequence[int]) -> list[HourlyFailureBar]:
    """Return a bar for each hour in which jobs failed, the last hour at the right."""
    maximum = max(hours)
    bars = []
    for age, number in enumerate(hours):
        if number:
            height = max(_MIN_BAR_HEIGHT, round(_MAX_BAR_HEIGHT * number / maximum))
            left = (len(hours) - 1 - age) * _BAR_SPACING
            bars.append(HourlyFailureBar(x=left, y=_MAX_BAR_HEIGHT - height, height=height))
    return bars
