"""The Pumps page, and the action that shuts one down gracefully."""

from collections.abc import Iterator, Mapping
from datetime import datetime
from typing import Any, Final

from django.http import HttpRequest
from django.utils.html import format_html
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy, ngettext

from backwave_django import monitor, operations
from backwave_django.admin.base.actions import (
    Action,
    ActionMessage,
    ConfirmationDetails,
    RowActionsAdmin,
    nothing_changed_message,
)
from backwave_django.admin.base.pages import ListOnlyAdmin, SinglePageListAdmin
from backwave_django.admin.base.permissions import can_view_sensitive_data
from backwave_django.admin.display import cells
from backwave_django.jobs.ids import parse_id_or_none
from backwave_django.monitor.formats import format_number
lazy from backwave_django.monitor import pumps
lazy from backwave_django.monitor.health.deploys import killed_worker_alerts
lazy from backwave_django.monitor.pumps import ENDED_PUMP_STATES, PumpLiveness, count_leases_by_pump


def _drain_pump(
    view: monitor.PumpView, _values: Mapping[str, Any], **actor_and_now: Any
) -> ActionMessage:
    if not operations.drain(view.pump.pk, **actor_and_now):
        return nothing_changed_message(_("the pump has stopped"))
    text = _("Asked pump %(pump)s to shut down. The shutdown begins at its next heartbeat.")
    return ActionMessage(" ".join([text % {"pump": view.pump}, *_warn_of_other_pumps(view)]))


def _warn_of_other_pumps(view: monitor.PumpView) -> Iterator[str]:
    """Yield a warning for each pump that stops with this one, because they share a process."""
    running = pumps.count_leases_by_pump()
    for other in pumps.find_pumps_of_same_process(view.pump, clock=monitor.database_clock()):
        text = ngettext(
            "Pump %(pump)s stops too, because it is in the same process. It runs %(count)d job.",
            "Pump %(pump)s stops too, because it is in the same process. It runs %(count)d jobs.",
            running[other.pump.pk],
        )
        yield text % {"pump": other.pump, "count": running[other.pump.pk]}


DRAIN_ACTION: Final[Action[monitor.PumpView]] = Action(
    name="drain",
    permission="drain_pump",
    label=gettext_lazy("Shut down pump"),
    effect=gettext_lazy(
        "The pump stops starting new jobs and waits for its running jobs until the shutdown "
        "timeout. It then releases the rest, without using up an attempt, and its process exits. "
        "A supervisor may restart it."
    ),
    applies_to=lambda view: view.is_claiming,
    warnings=_warn_of_other_pumps,
    reason_required=True,
    run=_drain_pump,
)


class PumpAdmin(SinglePageListAdmin, ListOnlyAdmin, RowActionsAdmin):
    """The page that lists all pumps."""

    row_actions = (DRAIN_ACTION,)
    audit_target_kind = "pump"

    def get_list_context(self, request: HttpRequest, *, clock: datetime) -> dict[str, Any]:
        """Return the template context with a row for each pump.

        Pumps that take jobs are first, and those that have stopped cleanly are listed separately.
        """
        views = sorted(monitor.read_pump_views(clock=clock), key=lambda view: not view.is_claiming)
        alerts = list(killed_worker_alerts(views))
        if not can_view_sensitive_data(request):
            monitor.redact_pump_errors(views)
        claiming = [view for view in views if view.is_claiming]
        running = count_leases_by_pump()
        rows = [
            (
                view,
                cells.pump_status_badge(view),
                cells.relative_time_html(view.pump.seen_at, now=clock),
                cells.relative_time_html(view.expires_at, now=clock),
                cells.relative_time_html(view.pump.started_at, now=clock),
                running[view.pump.pk],
                format_number(view.pump.succeeded),
                format_number(view.pump.failed),
                self.get_action_buttons(request, view, view.pump),
            )
            for view in views
        ]
        stopped = {
            view.pump.pk
            for view in views
            if view.liveness is PumpLiveness.STOPPED and not view.was_killed
        }
        working = [view for view in views if view.liveness not in ENDED_PUMP_STATES]
        return {
            "pumps": [row for row in rows if row[0].pump.pk not in stopped],
            "stopped_pumps": [row for row in rows if row[0].pump.pk in stopped],
            "alerts": alerts,
            "live": len(claiming),
            "executing": sum(running[view.pump.pk] for view in working),
            "slots": sum(view.pump.pool_size for view in working),
        }

    def get_target(
        self, request: HttpRequest, key: str, *, clock: datetime
    ) -> monitor.PumpView | None:
        """Return the pump with this ID, or ``None``."""
        pump_id = parse_id_or_none(key)
        return None if pump_id is None else monitor.read_pump_view(pump_id, clock=clock)

    def describe_target(self, target: monitor.PumpView, *, clock: datetime) -> ConfirmationDetails:
        """Describe a pump for the confirmation page: its state, heartbeat and running jobs."""
        count = count_leases_by_pump()[target.pump.pk]
        running = ngettext("%(count)d job running", "%(count)d jobs running", count) % {
            "count": count
        }
        heartbeat = format_html(
            "{}: {}", _("Last heartbeat"), cells.relative_time_html(target.pump.seen_at)
        )
        return ConfirmationDetails(
            target.pump, [cells.pump_status_badge(target), heartbeat, running]
        )
