"""The page of one job: its facts, the reasons for its state, and its attempts.

``monitor.read_job`` reads the data, and ``JobPageBuilder`` formats it for the template. Arguments,
outputs, error messages and logs are *sensitive*: only users with that permission see them, and even
then with the job's secrets masked.
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime
from typing import Any, Final
from uuid import UUID

from django.http import HttpRequest
from django.utils.html import format_html
from django.utils.http import urlencode
from django.utils.translation import gettext as _
from django.utils.translation import ngettext, pgettext
from msgspec import Struct

from backwave_django import monitor
from backwave_django.admin.base.actions import RowActionsAdmin
from backwave_django.admin.base.permissions import can_view_sensitive_data, has_perm
from backwave_django.admin.base.visibility import filter_visible_jobs
from backwave_django.admin.display import cells
from backwave_django.admin.display.audit import describe_dismissal
from backwave_django.admin.display.links import link_ids, link_to_subject
from backwave_django.admin.display.timeline import draw_attempts_timeline
from backwave_django.admin.jobs.items import build_items_section
from backwave_django.admin.jobs.selection import JobSelection
from backwave_django.conf import get_config
from backwave_django.core.celery_names import readable_job_name
from backwave_django.core.limits.keys import job_limit_keys
from backwave_django.jobs.declare.registry import MAIL_TYPE
from backwave_django.jobs.ids import parse_id_or_none
from backwave_django.jobs.masking.names import is_secret
from backwave_django.jobs.masking.quotes import JobSecrets
from backwave_django.jobs.masking.values import mask_secrets
from backwave_django.jobs.payload.extended_types import MASK
from backwave_django.jobs.records import get_stored_data
from backwave_django.jobs.tags import CORRECTION_OF_TAG, OBSERVED_JOB_TAG, RERUN_OF_TAG
from backwave_django.models import Job
from backwave_django.monitor import redaction
from backwave_django.monitor.jobs.calls import SharedCall
from backwave_django.monitor.jobs.checkpoints import MAX_RESULT_PREVIEW_CHARS
from backwave_django.monitor.jobs.details import read_payload_and_error_previews
from backwave_django.monitor.jobs.lines import read_line_labels
from backwave_django.monitor.jobs.superseded import read_cause_labels
from backwave_django.monitor.retention import count_purged_snoozes, describe_job_retention
from backwave_django.monitor.starts import count_starts
from backwave_django.monitor.workflows import read_last_errors
from backwave_django.store.dismissals import get_dismissal

type LabelledValue = tuple[str, object]

#: Matches a string without its last word, or all of it if that word has over 200 characters.
_BEFORE_LAST_WORD: Final = re.compile(r'(?s).*[\s"](?=[^\s"]{0,200}\Z)|.*')
#: Matches the start of some JSON, up to a string that has no closing quote.
_BEFORE_UNCLOSED_STRING: Final = re.compile(r'(?:[^"]++|"(?>(?:[^"\\]++|\\.)*)")*')


class DisplayedPayloadOrOutput(Struct, frozen=True):
    """A job's payload or output for display.

    If it is ``hidden``, ``text`` has only the keys, types and sizes of its values.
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
    call: object


class StepRow(Struct, frozen=True):
    """One saved step on a job's page.

    ``result`` is empty if the user may not see it.
    """

    step: monitor.DurableStepView
    at: object
    status: object
    result: str


class DependencyRow(Struct, frozen=True):
    """A parent or a child on a job's page.

    ``url`` is ``None`` if that job was deleted.
    """

    name: str
    url: str | None
    badge: object
    #: Whether the parent's end has yet to be applied to the child, by scheduling or cancelling it.
    open: bool


class PartRow(Struct, frozen=True, kw_only=True):
    """One part on a job's page. Fields that the user may not see are empty."""

    job: Job
    url: str
    badge: object
    arguments: str
    error: str
    message: str


class JobPageBuilder:
    """Builds the template context of one job's page, with only what the user may see."""

    def __init__(
        self, model_admin: RowActionsAdmin, request: HttpRequest, detail: monitor.JobDetail
    ) -> None:
        self._admin = model_admin
        self._request = request
        self._detail = detail
        self._may_see_sensitive = can_view_sensitive_data(request)
        self._secrets = redaction.collect_secrets(detail.job, detail.saved.steps)

    def context(self, *, clock: datetime) -> dict[str, Any]:
        """Return the variables of the template."""
        detail = self._detail
        job = self._detail.job
        waiting = monitor.read_wait_labels([job], clock=clock)
        # The page shows this reason in a paragraph of its own, with a link to that job.
        line_reason = next(
            (each.text for each in detail.reasons if each.code == "first_in_line"), ""
        )
        progress = monitor.get_job_progress(job, lease=detail.lease)
        attempts = [
            self._build_attempt_row(item, clock) for item in detail.attempts_excluding_waits
        ]
        progress_message = progress_data = ""
        if progress and self._may_see_sensitive:
            progress_message = self._secrets.mask(progress.message)
        if self._may_see_sensitive:
            progress_data = redaction.render_masked_values(
                get_stored_data(progress), mask_string=self._secrets.mask
            )
        last_error = next((attempt for attempt in attempts if attempt.error_class), None)
        return {
            "title": f"{readable_job_name(job.wire_name)} {job.pk}",
            "detail": detail,
            "job": job,
            "badge": cells.job_badge(job, now=clock, waiting=waiting.get(job.pk, "")),
            "summary": monitor.add_give_up_reason(
                self._without_keepers(detail.main_state_reason),
                job,
                last_error.message if last_error else None,
            ),
            "keepers": [
                link_ids(text, self._admin.row_url) for each in detail.keepers for text in each
            ],
            "dismissal": self._describe_dismissal(clock),
            "more_reasons": [
                self._without_keepers(item.text)
                for item in detail.reasons
                if item.text not in {detail.main_state_reason, line_reason}
                if item.code != "dismissed"
                # This reason names an operator, which is information from the audit log.
                if item.code != "closed_by" or has_perm(self._request, "view_operatoraction")
            ],
            "first_in_line_reason": line_reason,
            "limits": detail.limits if has_perm(self._request, "view_limit") else (),
            "steps": list(self._build_step_rows(clock)),
            "items": build_items_section(
                job, self._secrets, may_see_sensitive=self._may_see_sensitive
            ),
            "facts": tuple(self._job_summary_fields(job, clock)),
            "lease_facts": tuple(self._lease_summary_fields(clock)),
            "progress": progress,
            "progress_message": progress_message,
            "progress_data": progress_data,
            **self._live_context(clock),
            # The page of a running or due job refreshes every second.
            "is_moving": job.state in {"leased", "scheduled"} and job.due_at <= clock,
            "timeline": draw_attempts_timeline(detail, clock=clock),
            "attempts": attempts,
            "purged_snoozes": count_purged_snoozes(job),
            "last_error": last_error if self._may_see_sensitive else None,
            # If the latest attempt has failed, the page shows its error at the top.
            "is_failing": detail.lease is None and bool(attempts and attempts[0] is last_error),
            "created": cells.relative_time_html(job.created_at, now=clock),
            "relations": self._build_relations(),
            **self._parts_context(),
            "log": self._audit_log_entries(clock),
            # Whether the page reveals sensitive values. It is unrelated to ``DependencyRow.open``.
            "open": self._may_see_sensitive,
            "buttons": self._admin.get_action_buttons(
                self._request, JobSelection.from_jobs([job], clock=clock), job
            ),
            "payload": self._build_displayed_value(job, "payload"),
            "output": self._build_displayed_value(job, "output"),
        }

    def _without_keepers(self, reason: str) -> str:
        """Return a reason without the jobs that keep a limit's slots, which get a list."""
        for sentences in self._detail.keepers:
            reason = reason.replace(" " + " ".join(sentences), "")
        return reason

    def _describe_dismissal(self, clock: datetime) -> str:
        dismissal = get_dismissal(self._detail.job)
        if dismissal is None:
            return ""
        return link_ids(describe_dismissal(dismissal, clock=clock), self._admin.row_url)

    def _live_context(self, clock: datetime) -> dict[str, Any]:
        """Return the latest log lines and stack sample of the running attempt, if there is one."""
        if (lease := self._detail.lease) is None or not self._may_see_sensitive:
            return {}
        return {
            "live_log": self._secrets.mask(lease.log or ""),
            "live_stack": self._secrets.mask_traceback(lease.stack or ""),
            "sampled": lease.sampled_at and cells.relative_time_html(lease.sampled_at, now=clock),
        }

    def _build_relations(self) -> list[tuple[str, list[DependencyRow]]]:
        """Return the job's parents and children, grouped under the headings of the page."""
        children = self._detail.children
        groups = (
            (_("Waits for"), self._detail.parents),
            (_("Part of"), [child for child in children if child.is_gather]),
            (
                _("Dependent jobs"),
                [child for child in children if not (child.is_gather or child.is_line)],
            ),
            (_("Next in line"), [child for child in children if child.is_line]),
        )
        relatives = (each.job for each in (*self._detail.parents, *children))
        labels = read_line_labels(job for job in relatives if job and job.unique_key)
        return [
            (label, [self._build_dependency_row(job, labels) for job in jobs])
            for label, jobs in groups
        ]

    def _parts_context(self) -> dict[str, Any]:
        if (parts := self._detail.parts) is None:
            return {}
        return {
            "is_gathering": self._detail.job.state == "awaiting",
            "parts_url": f"{self._admin.url('changelist')}?part_of={self._detail.job.pk}",
            "part_counts": [
                (cells.state_badge(state), count) for state, count in parts.counts.items()
            ],
            "listed_parts": list(self._build_part_rows(parts.listed)),
        }

    def _build_part_rows(self, parts: Sequence[Job]) -> Iterator[PartRow]:
        labels = read_line_labels(parts)
        visible = filter_visible_jobs(self._admin.admin_site, self._request, parts)
        errors = read_last_errors(visible, messages=self._may_see_sensitive)
        ids = [part.pk for part in visible]
        previews = read_payload_and_error_previews(ids) if self._may_see_sensitive else {}
        for part in parts:
            payload, _message = previews.get(part.pk, (None, None))
            arguments = payload and redaction.render_arguments_preview(payload, part.wire_name)
            error, message = errors.get(part.pk, ("", ""))
            yield PartRow(
                job=part,
                url=self._admin.row_url(part.pk),
                badge=cells.state_badge(part.state, labels.get(part.pk, "")),
                arguments=arguments or "",
                error=error,
                message=message,
            )

    def _link_to_job(self, job_id: object) -> object:
        return format_html('<a href="{}">{}</a>', self._admin.row_url(job_id), job_id)

    def _job_summary_fields(self, job: Job, clock: datetime) -> Iterator[LabelledValue]:
        yield _("ID"), format_html("<code>{}</code>", job.pk)
        url = f"{self._admin.url('changelist')}?{urlencode({'queue': job.queue})}"
        yield _("Queue"), format_html('<a href="{}">{}</a>', url, job.queue)
        yield _("Priority"), -job.priority
        # ``run`` counts claims, including those that a pump has released before the job started.
        was_released = any(each.outcome.kind == "released" for each in self._detail.attempts)
        starts = count_starts(job) if was_released else job.run
        yield _("Attempt"), cells.format_attempt_number(job) if starts else cells.EMPTY_CELL
        text = ngettext("%(count)d time", "%(count)d times", starts)
        yield _("Started"), text % {"count": starts}
        yield from self._time_fields(job, clock)
        yield from monitor.describe_job_overrides(job)
        if job.about is not None:
            yield _("About"), link_to_subject(self._admin.admin_site, self._request, job)
        if job.owner is not None:
            yield from self._owner_fields(job.owner, job.exemption)
        optional = (
            (_("Unique key"), job.unique_key and self._secrets.mask(job.unique_key)),
            *((_("Limit key"), key) for key in job_limit_keys(job.limit_key)),
            (pgettext("a group of jobs that takes turns with others", "Share"), job.share or None),
            (_("Schedule"), job.schedule),
            (_("Workflow"), self._workflow_link(job.workflow)),
        )
        yield from ((label, value) for label, value in optional if value is not None)
        for entry in self._detail.actions:
            if rerun_id := entry.after.get("rerun_as"):
                yield _("Rerun as"), self._link_to_job(rerun_id)
        yield from self._checkpoint_summary_fields(clock)
        tags = mask_secrets(job.tags, self._secrets.mask)
        yield from (self._build_tag_field(key, tags[key]) for key in sorted(tags))

    def _time_fields(self, job: Job, clock: datetime) -> Iterator[LabelledValue]:
        yield _("Enqueued"), cells.relative_time_html(job.created_at, now=clock)
        yield (
            pgettext("the time at which a job may start", "Due"),
            cells.relative_time_html(job.due_at, now=clock),
        )
        if job.spent and job.retry_until is not None and job.terminal_at is None:
            yield _("Retries end"), cells.relative_time_html(job.retry_until, now=clock)
        if job.deadline is not None:
            yield _("Deadline"), cells.relative_time_html(job.deadline, now=clock)
        if job.terminal_at is not None:
            yield _("Finished"), cells.relative_time_html(job.terminal_at, now=clock)
            yield _("Cause"), read_cause_labels([job])[job.pk]
        yield _("Retention"), describe_job_retention(job)

    def _owner_fields(self, owner: str, exemption: str | None) -> Iterator[LabelledValue]:
        url = f"{self._admin.url('changelist')}?{urlencode({'owner': owner})}"
        yield _("Owner"), format_html('<a href="{}">{}</a>', url, owner)
        status = monitor.read_owner_status(owner)
        if status != "open":
            text = monitor.describe_owner_status(status)
            yield _("Owner's status"), link_ids(text, self._admin.row_url)
        if exemption is not None:
            yield _("Runs if its owner is closed"), _("Yes")

    def _build_tag_field(self, name: str, value: object) -> LabelledValue:
        labels = {
            OBSERVED_JOB_TAG: _("Observed job"),
            RERUN_OF_TAG: _("Rerun of"),
            CORRECTION_OF_TAG: _("Correction of"),
        }
        if name in labels and (job_id := parse_id_or_none(str(value))):
            return labels[name], self._link_to_job(job_id)
        return _("Tag %(tag)s") % {"tag": name}, value

    def _checkpoint_summary_fields(self, clock: datetime) -> Iterator[LabelledValue]:
        position = self._detail.saved.position
        if position is None:
            return
        if self._may_see_sensitive:
            text = redaction.render_masked_values(position.value, mask_string=self._secrets.mask)
        else:
            text = redaction.render_types_without_values(position.value)
        yield _("Saved position"), text
        yield _("Position saved"), cells.relative_time_html(position.saved_at, now=clock)

    def _build_step_rows(self, clock: datetime) -> Iterator[StepRow]:
        steps = self._detail.saved.steps
        workflows = monitor.read_gather_workflow_ids(steps)
        for step in steps:
            status: object = step.status
            # A step that gathers parts links to the list of those parts.
            if step.part and (workflow_id := workflows.get(step.part)):
                url = f"{self._admin.url('changelist')}?{urlencode({'workflow': str(workflow_id)})}"
                status = format_html('<a href="{}">{}</a>', url, status)
            result = render_step_result(step, self._secrets) if self._may_see_sensitive else ""
            yield StepRow(step, cells.relative_time_html(step.at, now=clock), status, result)

    def _lease_summary_fields(self, clock: datetime) -> Iterator[LabelledValue]:
        lease = self._detail.lease
        pump = self._detail.pump
        if lease is None:
            return
        yield _("Pump"), lease.pump_id if pump is None else f"{pump.pump} ({pump.label})"
        yield _("Running since"), cells.relative_time_html(lease.acquired_at, now=clock)
        if call := self._detail.running_call:
            yield (
                pgettext("one run of a batch function", "Call"),
                self._link_to_call(call, is_running=True),
            )

    def _build_attempt_row(self, attempt: monitor.AttemptDetail, clock: datetime) -> AttemptRow:
        job = self._detail.job
        outcome = attempt.outcome
        ran = attempt.ran_for
        is_newest = attempt is self._detail.attempts[0]
        # Only the newest attempt shows when the job will run again.
        is_next_ahead = is_newest and job.state == "scheduled" and job.due_at > clock
        message = traceback = log = ""
        if self._may_see_sensitive:
            message = self._secrets.mask(outcome.message or "")
            traceback = self._secrets.mask_traceback(outcome.traceback or "")
            log = self._secrets.mask(outcome.log or "")
        return AttemptRow(
            number=outcome.attempt,
            what=monitor.outcome_label(outcome),
            at=cells.relative_time_html(outcome.finished_at, now=clock),
            ran=cells.EMPTY_CELL if ran is None else monitor.format_duration(ran),
            pump=attempt.pump or outcome.pump_id or cells.EMPTY_CELL,
            error_class=outcome.error_class or "",
            next_due=cells.relative_time_html(job.due_at, now=clock) if is_next_ahead else "",
            message=message,
            traceback=traceback,
            log=log,
            call=attempt.call and self._link_to_call(attempt.call),
        )

    def _link_to_call(self, call: SharedCall, *, is_running: bool = False) -> object:
        """Link to the other jobs of a batch call, and to its leader, the job that has the log."""
        if call.others is None:
            text = _("Ran with other jobs")
        elif is_running:
            text = ngettext("Runs with %(count)d other", "Runs with %(count)d others", call.others)
        else:
            text = ngettext("Ran with %(count)d other", "Ran with %(count)d others", call.others)
        url = f"{self._admin.url('changelist')}?{urlencode({'call': call.name})}"
        link = format_html('<a href="{}">{}</a>', url, text % {"count": call.others})
        if call.leader is None:
            return format_html("{} · {}", link, _("The log of the call has been deleted"))
        if call.leader == self._detail.job.pk:
            return link
        log_url = (
            f"{self._admin.row_url(call.leader)}#{'bw-lease' if is_running else 'bw-attempts'}"
        )
        return format_html('{} · <a href="{}">{}</a>', link, log_url, _("Log of the call"))

    def _build_dependency_row(
        self, relative: monitor.RelatedJob, labels: Mapping[UUID, str]
    ) -> DependencyRow:
        if relative.job is None:
            name = _("%(job)s (deleted)") % {"job": relative.id}
            return DependencyRow(name, None, "", not relative.settled)
        return DependencyRow(
            name=f"{readable_job_name(relative.job.wire_name)} {relative.id}",
            url=self._admin.row_url(relative.id),
            badge=cells.job_badge(relative.job, waiting=labels.get(relative.id, "")),
            open=not relative.settled,
        )

    def _audit_log_entries(self, clock: datetime) -> list[tuple[object, object]]:
        if not has_perm(self._request, "view_operatoraction"):
            return []
        return [
            (cells.relative_time_html(entry.at, now=clock), entry) for entry in self._detail.actions
        ]

    def _build_displayed_value(self, job: Job, name: str) -> DisplayedPayloadOrOutput | None:
        """Return the field ``name``, which is "payload" or "output", as the user may see it."""
        stored = getattr(job, name)
        if stored is None or not get_config().expose_sensitive:
            return None
        if self._may_see_sensitive:
            text = render_payload_or_output(job, name, self._secrets)
        else:
            text = redaction.render_types_without_values(stored)
        is_truncated = self._may_see_sensitive and redaction.is_truncated_value(text)
        url = self._admin.url(f"download_{name}", job.pk) if is_truncated else ""
        return DisplayedPayloadOrOutput(
            text, redaction.utf8_size(stored), hidden=not self._may_see_sensitive, download_url=url
        )

    def _workflow_link(self, workflow_id: UUID | None) -> object:
        if workflow_id is None or not has_perm(self._request, "view_workflow"):
            return workflow_id
        url = self._admin.url("change", workflow_id, model="workflow")
        return format_html('<a href="{}">{}</a>', url, workflow_id)


def render_payload_or_output(
    job: Job, name: str, secrets: JobSecrets, *, is_whole: bool = False
) -> str:
    """Return a job's ``payload`` or ``output``, for a user who may see sensitive data."""
    if name == "payload":
        return redaction.render_masked_arguments(job.payload, job.wire_name, is_whole=is_whole)
    if job.wire_name == MAIL_TYPE:
        return redaction.render_mail_job_output(job.output, is_whole=is_whole)
    return redaction.render_masked_values(job.output, is_whole=is_whole, mask_string=secrets.mask)


def render_step_result(step: monitor.DurableStepView, secrets: JobSecrets) -> str:
    """Return the result of a step or the value of an event, with its secrets masked."""
    # Only the start of a long result has been read from the database.
    prefix = step.result
    if prefix in {"", "null"}:
        return ""
    # Convert digits to an ``int``, because a name such as "tokens" masks a string but not a count.
    if is_secret(step.name, int(prefix) if prefix.isdecimal() else prefix):
        return MASK
    if len(prefix) < MAX_RESULT_PREVIEW_CHARS:
        return redaction.render_masked_values(prefix, mask_string=secrets.mask)
    # A prefix cannot be decoded, so it is shown as it is stored. The cut may be inside a secret,
    # which nothing would recognize then. The job's own secrets may contain spaces, so if it has
    # any, drop the whole string that was cut. Any other job can still have a value that looks like
    # a secret, such as a token, so drop the word that was cut.
    pattern = _BEFORE_LAST_WORD if secrets.is_empty else _BEFORE_UNCLOSED_STRING
    kept = pattern.match(prefix)
    return secrets.mask(kept[0] if kept else "") + "…"
