"""The admin's actions on a schedule."""

from collections.abc import Callable, Mapping
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any, Final

from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy
from msgspec.structs import replace

from backwave_django import monitor, operations
from backwave_django.admin.base.actions import (
    Action,
    ActionForm,
    ActionMessage,
    nothing_changed_message,
)
from backwave_django.admin.base.pauses import warn_of_global_pause
from backwave_django.admin.schedules.job_types import schedulable_types
from backwave_django.core.actions import ActionResult, ScheduleActionResult
from backwave_django.core.durations import as_duration
from backwave_django.core.errors import InvalidOption
from backwave_django.core.schedules.rules import add_dates
from backwave_django.core.schedules.schedule import ScheduleSpec
from backwave_django.jobs.schedule_arguments import (
    build_operator_schedule_spec,
    parse_schedule_rule,
)
from backwave_django.models import Schedule
lazy from backwave_django.admin.schedules.arguments import restore_schedule_arguments
lazy from backwave_django.admin.schedules.forms import ScheduleForm
lazy from backwave_django.monitor.schedules import to_schedule_row

if TYPE_CHECKING:
    from django_stubs_ext import StrPromise


def _describe_result(
    response: ScheduleActionResult, success_text: StrPromise | str
) -> ActionMessage:
    if response.result is ActionResult.DONE:
        return ActionMessage(success_text % {"schedule": response.name}, key=response.name)
    return nothing_changed_message(response.detail or response.result)


def _make_action_handler(
    operation: Callable[..., ScheduleActionResult], success_text: StrPromise
) -> Callable[..., ActionMessage]:
    """Wrap a schedule operation as the handler of an admin action.

    The handler reports ``success_text`` if the operation succeeds.
    """

    def run(
        view: monitor.ScheduleView, _values: Mapping[str, Any], **actor_and_now: Any
    ) -> ActionMessage:
        return _describe_result(operation(view.schedule.name, **actor_and_now), success_text)

    return run


def _save_schedule(
    view: monitor.ScheduleView | None, values: Mapping[str, Any], **actor_and_now: Any
) -> ActionMessage:
    """Save the schedule form.

    This changes the schedule ``view``, or creates a schedule if ``view`` is ``None``.
    """
    row = None if view is None else view.schedule
    spec = _build_spec(row, values)
    if (
        row is None
        and monitor.read_schedule_view(spec.name, clock=actor_and_now["now"]) is not None
    ):
        raise InvalidOption("name", spec.name, _("a schedule with this name already exists"))
    response = operations.save_schedule(spec, **actor_and_now)
    return _describe_result(response, _get_text_for_saved(spec, now=actor_and_now["now"]))


def _get_text_for_saved(spec: ScheduleSpec, *, now: datetime) -> str:
    if spec.rule.end_at is not None and spec.rule.end_at <= now:
        return _("Saved schedule %(schedule)s. Its end has passed, so it will not run.")
    saved = monitor.read_schedule_view(spec.name, clock=now)
    if saved is not None and saved.schedule.next_at is None:
        return _("Saved schedule %(schedule)s. It has no run before its end, so it will never run.")
    return _("Saved schedule %(schedule)s.")


def _parse_interval(text: str) -> timedelta:
    """Parse an interval. Raises ``InvalidOption`` in an operator's words, not a programmer's."""
    try:
        return as_duration(text, option="every", minimum=timedelta(seconds=1))
    except InvalidOption:
        hint = _("enter an interval from one second to ten years, such as 90, 15m, 4h or 1d")
        raise InvalidOption("every", text, hint) from None


def _build_spec(row: Schedule | None, values: Mapping[str, Any]) -> ScheduleSpec:
    """Return the schedule that a form describes. ``row`` is the one that it changes."""
    every_text = values["every"].strip()
    cron = values["cron"].strip() or None
    every = _parse_interval(every_text) if every_text else None
    if cron is None and every is None:
        raise InvalidOption("cron", None, _("enter a cron expression or an interval"))
    if cron is not None and every is not None:
        raise InvalidOption("cron", cron, _("enter a cron expression or an interval, not both"))
    timezone = values["timezone"].strip()
    dates = {"start_at": values["start_at"] or None, "end_at": values["end_at"] or None}
    policies = {"catch_up": values["catch_up"], "no_overlap": values["no_overlap"]}
    if row is not None and values["wire_name"] not in schedulable_types():
        # The job type is no longer schedulable, so only the times and the policies may change.
        rule = add_dates(parse_schedule_rule(cron, every, timezone), **dates)
        return replace(to_schedule_row(row).spec, rule=rule, **policies)
    # The form has no arguments if the user may not see them. The stored ones are then checked
    # as if they had been entered, and the stored payload is kept exactly as it is.
    kept = row if "arguments" not in values else None
    spec = build_operator_schedule_spec(
        name=values["name"],
        wire_name=values["wire_name"],
        arguments=values["arguments"] if kept is None else restore_schedule_arguments(kept),
        cron=cron,
        every=every,
        timezone=timezone,
        queue=values["queue"].strip() or None,
        priority=values["priority"],
        **dates,
        **policies,
    )
    if kept is None:
        return spec
    return replace(spec, payload=kept.payload, payload_version=kept.payload_version)


def _build_form(*args: Any, **kwargs: Any) -> ActionForm:
    """Return a ``ScheduleForm``. Naming that class in an ``Action`` would import it at startup."""
    return ScheduleForm(*args, **kwargs)


def _warn_of_rows(view: monitor.ScheduleView | None) -> list[str]:
    if view is None or not view.follows:
        return []
    if "at" in view.follows:
        return [_("That job only looks for rows whose time has come, so no row gets an extra run.")]
    return [_("That job gives every row of the schedule an extra run.")]


def _warn_if_no_schedulable_types(_view: monitor.ScheduleView | None) -> list[str]:
    if schedulable_types():
        return []
    return [
        _(
            "No job type can be scheduled from the admin. Declare one with @backwave.job(..., "
            "schedulable=True)."
        )
    ]


ADD_SCHEDULE_ACTION: Final[Action[None]] = Action(
    name="add",
    permission="add_schedule",
    label=gettext_lazy("Add schedule"),
    effect=gettext_lazy("The schedule enqueues its first job at its next scheduled time."),
    warnings=_warn_if_no_schedulable_types,
    form=_build_form,
    run=_save_schedule,
)
ACTIONS: Final[tuple[Action[monitor.ScheduleView], ...]] = (
    Action(
        name="pause",
        permission="pause_schedule",
        label=gettext_lazy("Pause schedule"),
        effect=gettext_lazy(
            "The schedule enqueues no jobs until you resume it. Jobs that it has already enqueued "
            "are not affected."
        ),
        applies_to=lambda view: view.schedule.enabled and view.schedule.retired_at is None,
        reason_required=True,
        run=_make_action_handler(
            operations.pause_schedule, gettext_lazy("Paused schedule %(schedule)s.")
        ),
    ),
    Action(
        name="resume",
        permission="pause_schedule",
        label=gettext_lazy("Resume schedule"),
        effect=gettext_lazy(
            "The schedule continues with its next run. Runs that were skipped during the pause do "
            "not run later."
        ),
        applies_to=lambda view: not view.schedule.enabled and view.schedule.retired_at is None,
        warnings=warn_of_global_pause,
        reason_required=True,
        run=_make_action_handler(
            operations.resume_schedule, gettext_lazy("Resumed schedule %(schedule)s.")
        ),
    ),
    Action(
        name="run",
        permission="trigger_schedule",
        label=gettext_lazy("Run schedule now"),
        effect=gettext_lazy("The schedule enqueues one job now. Its next runs stay as planned."),
        warnings=_warn_of_rows,
        applies_to=lambda view: view.status is not monitor.ScheduleStatus.RETIRED,
        run=_make_action_handler(
            operations.trigger_schedule,
            gettext_lazy("Enqueued a job for schedule %(schedule)s."),
        ),
    ),
    Action(
        name="acknowledge",
        permission="trigger_schedule",
        label=gettext_lazy("Acknowledge skipped run"),
        effect=gettext_lazy("This clears the alert. No job is enqueued for the skipped run."),
        applies_to=lambda view: view.missed_at is not None,
        run=_make_action_handler(
            operations.acknowledge_schedule,
            gettext_lazy("Acknowledged the skipped run of schedule %(schedule)s."),
        ),
    ),
    Action(
        name="edit",
        permission="change_schedule",
        label=gettext_lazy("Change schedule"),
        effect=gettext_lazy("The change applies to the next run."),
        applies_to=lambda view: not view.is_defined_in_code,
        warnings=_warn_if_no_schedulable_types,
        form=_build_form,
        run=_save_schedule,
    ),
    Action(
        name="delete",
        permission="delete_schedule",
        label=gettext_lazy("Delete schedule"),
        effect=gettext_lazy("You cannot undo this. Jobs that the schedule has enqueued remain."),
        # Only a schedule that the code still declares cannot be deleted. One with a ``shape`` was
        # saved at run time, and a retired one is no longer declared.
        applies_to=lambda view: (
            not view.is_defined_in_code
            or bool(view.schedule.shape)
            or view.status is monitor.ScheduleStatus.RETIRED
        ),
        run=_make_action_handler(
            operations.delete_schedule, gettext_lazy("Deleted schedule %(schedule)s.")
        ),
        destructive=True,
    ),
)
