"""The page of one job: its facts, the reasons for its state, and its attempts."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime
from typing import Any, TypeAlias
from uuid import UUID

from django.http import HttpRequest
from django.utils.html import format_html
from django.utils.http import urlencode
from django.utils.translation import gettext as _
from django.utils.translation import ngettext
from msgspec import Struct

from backwave_django import monitor
from backwave_django.admin.base.actions import ActingAdmin
from backwave_django.admin.base.permissions import has_perm, sees_sensitive
from backwave_django.admin.display import cells, redaction
from backwave_django.admin.display.timeline import timeline
from backwave_django.admin.jobs.selection import JobSelection
from backwave_django.admin.mixins import subject_url
from backwave_django.conf import get_config
from backwave_django.core.limits.keys import own_keys
from backwave_django.jobs.declare.registry import MAIL_TYPE
from backwave_django.jobs.ids import as_id
from backwave_django.jobs.runtime.carried import load_tenants
from backwave_django.jobs.tags import OBSERVES
from backwave_django.models import Job
from backwave_django.monitor.jobs.checkpoints import SHORT_RESULT

Fact: TypeAlias = "tuple[str, object]"


class Value(Struct, frozen=True):
    """A job's payload or output for display.

    If it is ``hidden``, ``text`` is only its shape.
    """

    text: str
    size: int
    hidden: bool
    #: Where to download the value, if ``text`` is only its start.
    download_url: str


class AttemptRow(Struct, frozen=True):
    """One attempt on a job's page. Fields that the user may not see are empty."""

    number: int
    what: str
    at: object
    ran: str
    pump: object
    error_class: str
    next_due: object
    message: str
    traceback: str
    log: str


class StepRow(Struct, frozen=True):
    """One saved step on a job's page.

    ``result`` is empty if the user may not see it.
    """

    step: monitor.Step
    at: object
    status: object
    result: str


class RelativeRow(Struct, frozen=True):
    """A parent or a child on a job's page.

    ``url`` is ``None`` if that job was deleted.
    """

    name: str
    url: str | None
    badge: object
    open: bool


class JobPage:
    """Builds the template context of one job's page, with only what the user may see."""

    def __init__(
        self, model_admin: ActingAdmin, request: HttpRequest, detail: monitor.JobDetail
    ) -> None:
        self._admin = model_admin
        self._request = request
        self._found = detail
        self._open = sees_sensitive(request)

    def context(self, *, clock: datetime) -> dict[str, Any]:
        """Return the variables of the template."""
        detail, job = self._found, self._found.job
        waiting = monitor.label_waits([job], clock=clock)
        progress = monitor.progress_of(job, lease=detail.lease)
        return {
            "title": f"{job.wire_name} {job.pk}",
            "detail": detail,
            "job": job,
            "badge": cells.job_badge(job, now=clock, waiting=waiting.get(job.pk, "")),
            "more_reasons": [item.text for item in detail.reasons if item.text != detail.headline],
            "limits": detail.limits if has_perm(self._request, "view_limit") else (),
            "steps": list(self._build_step_rows(clock)),
            "facts": tuple(self._job_facts(job, clock)),
            "lease_facts": tuple(self._lease_facts(clock)),
            "progress": progress,
            "progress_message": progress.message if progress and self._open else "",
            "is_moving": job.state in {"leased", "scheduled"} and job.due_at <= clock,
            "timeline": timeline(detail, clock=clock),
            "attempts": [self._attempt(item, clock) for item in detail.notable_attempts],
            "created": cells.instant(job.created_at, now=clock),
            "relations": [
                (_("Waits for"), [*map(self._build_relative_row, detail.parents)]),
                (_("Waited for by"), [*map(self._build_relative_row, detail.children)]),
            ],
            "log": self._log(clock),
            "open": self._open,
            "buttons": self._admin.buttons(self._request, JobSelection.of([job]), job),
            "payload": self._value(job, "payload"),
            "output": self._value(job, "output"),
        }

    def _job_facts(self, job: Job, clock: datetime) -> Iterator[Fact]:
        yield _("ID"), format_html("<code>{}</code>", job.pk)
        url = f"{self._admin.url('changelist')}?{urlencode({'queue': job.queue})}"
        yield _("Queue"), format_html('<a href="{}">{}</a>', url, job.queue)
        yield _("Priority"), -job.priority
        yield _("Attempt"), cells.attempt(job)
        starts = ngettext("%(count)d time", "%(count)d times", job.run)
        yield _("Started"), starts % {"count": job.run}
        yield _("Enqueued"), cells.instant(job.created_at, now=clock)
        yield _("Due"), cells.instant(job.due_at, now=clock)
        if job.deadline is not None:
            yield _("Deadline"), cells.instant(job.deadline, now=clock)
        if job.terminal_at is not None:
            yield _("Ended"), cells.instant(job.terminal_at, now=clock)
            yield _("Cause"), monitor.cause_label(job.cause)
        yield from monitor.own_policy(job)
        if job.about is not None:
            yield _("About"), self._link_to_related_object(job.about, job.tags)
        optional = (
            (_("Unique key"), job.unique_key),
            *((_("Limit key"), key) for key in own_keys(job.limit_key)),
            (_("Share"), job.share or None),
            (_("Schedule"), job.schedule),
            (_("Workflow"), self._workflow_link(job.workflow)),
        )
        yield from ((label, value) for label, value in optional if value is not None)
        yield from self._checkpoint_facts(clock)
        yield from (self._tag_fact(key, job.tags[key]) for key in sorted(job.tags))

    def _tag_fact(self, name: str, value: object) -> Fact:
        if name == OBSERVES and (job_id := as_id(str(value))):
            url = self._admin.row_url(job_id)
            return _("Observed job"), format_html('<a href="{}">{}</a>', url, job_id)
        return _("Tag %(tag)s") % {"tag": name}, value

    def _checkpoint_facts(self, clock: datetime) -> Iterator[Fact]:
        position = self._found.saved.position
        if position is not None:
            render = redaction.values_of if self._open else redaction.shape_of
            yield _("Saved position"), render(position.value)
            yield _("Position saved"), cells.instant(position.saved_at, now=clock)

    def _build_step_rows(self, clock: datetime) -> Iterator[StepRow]:
        steps = self._found.saved.steps
        workflows = monitor.workflows_of(steps)
        for step in steps:
            status: object = step.status
            if step.part and (workflow_id := workflows.get(step.part)):
                url = f"{self._admin.url('changelist')}?{urlencode({'workflow': str(workflow_id)})}"
                status = format_html('<a href="{}">{}</a>', url, status)
            result = _render_step_result(step.result) if self._open else ""
            yield StepRow(step, cells.instant(step.at, now=clock), status, result)

    def _lease_facts(self, clock: datetime) -> Iterator[Fact]:
        lease, pump = self._found.lease, self._found.pump
        if lease is None:
            return
        yield _("Pump"), lease.pump_id if pump is None else f"{pump.pump} ({pump.label})"
        yield _("Running since"), cells.instant(lease.acquired_at, now=clock)
        yield _("Expires, unless renewed"), cells.instant(lease.expires_at, now=clock)

    def _attempt(self, attempt: monitor.AttemptDetail, clock: datetime) -> AttemptRow:
        outcome = attempt.outcome
        ran = attempt.ran_for
        return AttemptRow(
            number=outcome.attempt,
            what=monitor.outcome_label(outcome),
            at=cells.instant(outcome.finished_at, now=clock),
            ran=cells.NOTHING if ran is None else monitor.format_duration(ran),
            pump=attempt.pump or outcome.pump_id or cells.NOTHING,
            error_class=outcome.error_class or "",
            next_due=outcome.next_due_at and cells.instant(outcome.next_due_at, now=clock),
            message=(outcome.message or "") if self._open else "",
            traceback=(outcome.traceback or "") if self._open else "",
            log=(outcome.log or "") if self._open else "",
        )

    def _build_relative_row(self, relative: monitor.Relative) -> RelativeRow:
        if relative.job is None:
            return RelativeRow(f"{relative.id} ({_('deleted')})", None, "", not relative.settled)
        return RelativeRow(
            name=f"{relative.job.wire_name} {relative.id}",
            url=self._admin.row_url(relative.id),
            badge=cells.state_badge(relative.job.state),
            open=not relative.settled,
        )

    def _log(self, clock: datetime) -> list[tuple[object, object]]:
        if not has_perm(self._request, "view_operatoraction"):
            return []
        return [(cells.instant(entry.at, now=clock), entry) for entry in self._found.actions]

    def _value(self, job: Job, name: str) -> Value | None:
        stored = getattr(job, name)
        if stored is None or not get_config().expose_sensitive:
            return None
        text = show_value(job, name) if self._open else redaction.shape_of(stored)
        is_truncated = self._open and redaction.is_cut(text)
        url = self._admin.url(f"download_{name}", job.pk) if is_truncated else ""
        return Value(text, redaction.size_of(stored), hidden=not self._open, download_url=url)

    def _link_to_related_object(self, reference: str, tags: dict[str, object]) -> object:
        if (tenants := load_tenants()) and tenants.KEY in tags and tenants.has_own_rows(reference):
            return reference  # The row of the public schema with this key is another one.
        url = subject_url(self._admin.admin_site, self._request, reference)
        return format_html('<a href="{}">{}</a>', url, reference) if url else reference

    def _workflow_link(self, workflow_id: UUID | None) -> object:
        if workflow_id is None or not has_perm(self._request, "view_workflow"):
            return workflow_id
        url = self._admin.url("change", workflow_id, model="workflow")
        return format_html('<a href="{}">{}</a>', url, workflow_id)


def show_value(job: Job, name: str, *, is_whole: bool = False) -> str:
    """Return a job's ``payload`` or ``output``, for a user who may see sensitive data."""
    is_mail_output = name == "output" and job.wire_name == MAIL_TYPE
    render = redaction.replies_of if is_mail_output else redaction.values_of
    return render(getattr(job, name), is_whole=is_whole)


def _render_step_result(prefix: str) -> str:
    if prefix in {"", "null"}:
        return ""
    return (
        redaction.start_of(prefix) if len(prefix) >= SHORT_RESULT else redaction.values_of(prefix)
    )
