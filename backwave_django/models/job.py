"""The wide row of a job. Heartbeats update the lease instead, and never touch it."""

from django.db import models
from django.db.models import F, Q
from django.utils.translation import gettext_lazy as _

from backwave_django.core.bounds import KEPT_SNOOZES
from backwave_django.core.celery_names import readable_job_name
from backwave_django.models.base import (
    JSONDictField,
    PartiallyIndexedModel,
    PartialUniqueConstraint,
)
from backwave_django.models.choices import FAILING_STATES, STATE_CHOICES, STATES, TERMINAL_STATES


class Job(PartiallyIndexedModel):
    """One piece of work and its state.

    ``priority`` is stored inverted (-100 is most urgent), so that one ascending index serves the
    claim order. ``unique_live`` repeats ``unique_key`` in the newest unfinished job with that key.
    A unique index, or a lock on MySQL, keeps this column unique.

    ``payload`` and ``output`` are JSON strings from the payload codec. They are not ``jsonb``,
    which would turn ``-0.0`` into ``0`` and change the order of keys. ``fingerprint`` and
    ``failed_at`` say how and when the last attempt failed, and are NULL if it did not. ``lost`` and
    ``crashed`` count consecutive deaths of its process. ``interrupted`` counts consecutive
    attempts that were released unfinished, and ``blamed`` those of them that the job may have
    caused. Both may be NULL instead of 0. ``retrying_since`` and ``retry_until`` span the retry
    policy's ``max_age`` as of the last failure, and are void while ``spent`` is 0.

    The ``own_...`` columns apply to one job and override the options of its type and group, unless
    they are NULL. Jobs without a ``share`` belong to the empty share; those with one always have a
    ``limit_key``.

    ``about`` names the job's subject, as ``jobs.enqueue.about`` writes it. ``progress`` is the last
    progress that a finished attempt reported. That of a running attempt is in its lease.

    ``owner`` says whose work the job is. With an ``exemption``, the job runs even if that owner is
    closed: it is ``marked``, or it is a ``cleanup``, such as an observer.

    A job of a type with ``batch`` has ``batch_items`` items. Its ``batch_key`` is the same for the
    jobs that can share its call. Its ``item_record`` says which items are done or have failed.

    A failed job is dismissed while ``dismissed_ending`` equals ``terminal_at``; see
    ``store.dismissals``.

    >>> from backwave_django.models import Job
    >>> handle = add.enqueue(1, 2)
    >>> Job.objects.filter(wire_name="add", state="scheduled").count()
    1
    """

    id = models.UUIDField(primary_key=True, editable=False)
    wire_name = models.CharField(_("type"), max_length=200)
    queue = models.CharField(_("queue"), max_length=100)
    state = models.CharField(_("state"), max_length=16, choices=STATE_CHOICES)
    priority = models.SmallIntegerField(_("priority (stored)"), default=0)
    due_at = models.DateTimeField(_("due"))
    deadline = models.DateTimeField(_("deadline"), null=True)
    run = models.IntegerField(_("runs"), default=0, help_text=_("How often it was claimed."))
    spent = models.IntegerField(_("attempts spent"), default=0)
    max_attempts = models.IntegerField(
        _("attempts allowed"), null=True, help_text=_("As of the last claim.")
    )
    retrying_since = models.DateTimeField(_("retrying since"), null=True)
    retry_until = models.DateTimeField(_("retried until"), null=True)
    lost = models.SmallIntegerField(_("lost with its process"), default=0, db_default=0)
    crashed = models.SmallIntegerField(_("crashed its own process"), default=0, db_default=0)
    interrupted = models.SmallIntegerField(_("interruptions in a row"), null=True)
    blamed = models.SmallIntegerField(_("interruptions that it may have caused"), null=True)
    at_most_once = models.BooleanField(
        _("at most once"), default=False, db_default=False, help_text=_("As of the last claim.")
    )
    own_retry = models.CharField(_("retry policy of this job"), max_length=120, null=True)  # noqa: DJ001
    own_attempts = models.IntegerField(_("attempts of this job"), null=True)
    own_timeout_seconds = models.FloatField(_("timeout of this job in seconds"), null=True)
    payload = models.TextField(_("payload"))
    payload_version = models.IntegerField(_("payload version"), default=1)
    output = models.TextField(_("output"), null=True)  # noqa: DJ001 - NULL is "returned nothing yet"
    progress = models.TextField(_("progress"), null=True)  # noqa: DJ001 - NULL is "reported none"
    tags = JSONDictField(_("tags"), default=dict)
    unique_key = models.CharField(_("unique key"), max_length=255, null=True)  # noqa: DJ001
    unique_live = models.CharField(max_length=255, null=True)  # noqa: DJ001
    if_duplicate = models.CharField(max_length=24, null=True)  # noqa: DJ001 - or "debounce"
    #: Whether another job with this unique key has succeeded, and has been deleted since.
    key_has_succeeded = models.BooleanField(null=True)
    #: Until when the purge keeps this job past its retention, because another job needs it.
    kept_until = models.DateTimeField(null=True)
    limit_key = models.CharField(_("limit key"), max_length=200, null=True)  # noqa: DJ001
    #: The limit key of which this job keeps a slot until it has finished; see ``core.limits.kept``.
    kept_key = models.CharField(max_length=200, null=True)  # noqa: DJ001
    share = models.CharField(_("share"), max_length=200, default="", db_default="")
    #: The number of the shelf on which pumps have put a job of a blocked backlog, so that polls for
    #: new jobs need not read it again; see ``core.claim.queues``.
    shelf = models.BigIntegerField(null=True)
    unroutable_since = models.DateTimeField(_("unroutable since"), null=True)
    cause = models.CharField(_("cause"), max_length=16, null=True)  # noqa: DJ001
    fingerprint = models.CharField(_("fingerprint"), max_length=32, null=True)  # noqa: DJ001
    failed_at = models.DateTimeField(_("failed"), null=True)
    pending_parents = models.IntegerField(_("parents waited for"), default=0)
    schedule = models.CharField(_("schedule"), max_length=200, null=True)  # noqa: DJ001
    scheduled_for = models.DateTimeField(_("nominal time"), null=True)
    workflow = models.UUIDField(_("workflow"), null=True)
    about = models.CharField(_("about"), max_length=255, null=True)  # noqa: DJ001
    owner = models.CharField(_("owner"), max_length=200, null=True)  # noqa: DJ001
    exemption = models.CharField(max_length=8, null=True)  # noqa: DJ001
    batch_key = models.CharField(max_length=40, null=True)  # noqa: DJ001
    batch_items = models.SmallIntegerField(null=True)
    item_record = models.TextField(null=True)  # noqa: DJ001 - NULL is "nothing reported"
    trace = models.CharField(_("trace"), max_length=255, null=True)  # noqa: DJ001
    created_at = models.DateTimeField(_("enqueued"))
    terminal_at = models.DateTimeField(_("ended"), null=True)
    dismissed_ending = models.DateTimeField(null=True)
    dismissal = models.TextField(null=True)  # noqa: DJ001 - NULL is "not dismissed"

    class Meta:
        default_permissions = ("view",)
        permissions = [
            ("view_job_sensitive", "Can view sensitive job data"),
            ("requeue_job", "Can requeue jobs"),
            ("cancel_job", "Can cancel jobs"),
            ("run_job_now", "Can run jobs now"),
            ("move_job", "Can change the queue and priority of jobs"),
            ("delete_job", "Can delete jobs"),
            ("send_job_event", "Can send events to jobs"),
            ("end_job_wait", "Can end the waits of jobs"),
            ("rerun_job", "Can rerun succeeded jobs"),
            ("dismiss_job", "Can dismiss and correct failed jobs"),
        ]
        verbose_name = _("job")
        verbose_name_plural = _("jobs")
        # Migration 0024 gives PostgreSQL shorter forms of the first three.
        constraints = [
            models.CheckConstraint(name="backwave_job_state", condition=Q(state__in=STATES)),
            models.CheckConstraint(
                name="backwave_job_terminal",
                condition=Q(
                    state__in=TERMINAL_STATES, terminal_at__isnull=False, cause__isnull=False
                )
                | (~Q(state__in=TERMINAL_STATES) & Q(terminal_at__isnull=True, cause__isnull=True)),
            ),
            models.CheckConstraint(
                name="backwave_job_counters",
                condition=Q(run__gte=0, spent__gte=0, pending_parents__gte=0),
            ),
            models.CheckConstraint(
                name="backwave_job_unique_live",
                condition=Q(unique_live__isnull=True) | Q(unique_live=F("unique_key")),
            ),
            # Most jobs have neither, and each index that lists them costs every insert and update.
            PartialUniqueConstraint(
                name="backwave_job_live_key",
                fields=["unique_live"],
                condition=Q(unique_live__isnull=False),
            ),
            PartialUniqueConstraint(
                # Each scheduled time of a schedule gets at most one job.
                name="backwave_job_one_tick",
                fields=["schedule", "scheduled_for"],
                condition=Q(schedule__isnull=False),
            ),
        ]
        # MySQL has other forms of these: see ``migrations._mysql``. Tags and error messages have no
        # index, because pumps write thousands of jobs each second, and people search for a few.
        indexes = [
            models.Index(
                name="backwave_job_claim",
                fields=["queue", "priority", "due_at", "id"],
                condition=Q(state="scheduled", limit_key__isnull=True),
            ),
            models.Index(
                name="backwave_job_claim_keyed",
                fields=["queue", "limit_key", "priority", "due_at", "id"],
                condition=Q(state="scheduled", limit_key__isnull=False),
            ),
            # The previous index finds a key's jobs in any share. This one finds those of one share.
            models.Index(
                name="backwave_job_claim_shares",
                fields=["queue", "share", "limit_key", "priority", "due_at", "id"],
                condition=Q(state="scheduled", limit_key__isnull=False),
            ),
            # The jobs with a limit key, by due time. ``run >= 0`` is always true. But only
            # statements that repeat it can use this index, so no planner can choose to read a whole
            # backlog in it to find one key's jobs.
            models.Index(
                name="backwave_job_claim_due",
                fields=["state", "queue", "priority", "due_at", "id", "share", "limit_key"],
                condition=Q(state="scheduled", limit_key__isnull=False, run__gte=0),
            ),
            # The same by shelf, with ``spent`` in the place of ``run``. Polls read only this one.
            models.Index(
                name="backwave_job_claim_shelf",
                fields=["state", "queue", "shelf", "priority", "due_at", "id"],
                condition=Q(state="scheduled", limit_key__isnull=False, spent__gte=0),
            ),
            models.Index(
                name="backwave_job_deadline",
                fields=["deadline"],
                condition=Q(state="scheduled", deadline__isnull=False),
            ),
            models.Index(
                name="backwave_job_unroutable",
                fields=["queue", "due_at"],
                condition=Q(state="scheduled", unroutable_since__isnull=False),
            ),
            models.Index(name="backwave_job_leased", fields=["id"], condition=Q(state="leased")),
            models.Index(
                name="backwave_job_terminal",
                fields=["state", "terminal_at", "id"],
                condition=Q(state__in=TERMINAL_STATES),
            ),
            # The purge of release 2.2 names this index.
            models.Index(
                name="backwave_job_retention",
                fields=["state", "queue", "terminal_at", "id"],
                condition=Q(state__in=TERMINAL_STATES),
            ),
            # Without this, a purge of one type would read the ended jobs of all others. As above,
            # ``run >= 0`` keeps other statements from using it.
            models.Index(
                name="backwave_job_purge",
                fields=["state", "queue", "wire_name", "terminal_at", "id"],
                condition=Q(run__gte=0, terminal_at__isnull=False),
            ),
            # The jobs that may have old snoozed attempts to purge.
            models.Index(
                name="backwave_job_many_runs",
                fields=["run", "id"],
                condition=Q(run__gt=KEPT_SNOOZES, terminal_at__isnull=True),
            ),
            models.Index(
                name="backwave_job_unique_last",
                fields=["unique_key", "id"],
                condition=Q(unique_key__isnull=False),
            ),
            models.Index(
                name="backwave_job_workflow",
                fields=["workflow"],
                condition=Q(workflow__isnull=False),
            ),
            # The jobs of one subject that have not ended, and the others by when they did.
            models.Index(
                name="backwave_job_about",
                fields=["about", "terminal_at", "id"],
                condition=Q(about__isnull=False),
            ),
            # The same for the jobs of one owner.
            models.Index(
                name="backwave_job_owner",
                fields=["owner", "terminal_at", "id"],
                condition=Q(owner__isnull=False),
            ),
            # The jobs that keep a slot, and ended ones whose free slot no pump has noticed yet.
            models.Index(
                name="backwave_job_kept",
                fields=["state", "kept_key"],
                condition=Q(kept_key__isnull=False),
            ),
            # The jobs that can share a call.
            models.Index(
                name="backwave_job_batch",
                fields=["batch_key", "queue", "priority", "spent", "lost", "due_at", "id"],
                condition=Q(state="scheduled", batch_key__isnull=False),
            ),
            # Only failing jobs are in this index, and they are few. With the state, it covers the
            # query.
            models.Index(
                name="backwave_job_failing",
                fields=["wire_name", "fingerprint", "failed_at", "state"],
                condition=Q(state__in=FAILING_STATES, fingerprint__isnull=False),
            ),
            # On PostgreSQL, migration 0049 gives this a condition that is always true.
            models.Index(name="backwave_job_type", fields=["wire_name", "id"]),
            models.Index(
                name="backwave_job_schedule_live",
                fields=["schedule"],
                condition=Q(schedule__isnull=False, state__in=["scheduled", "awaiting", "leased"]),
            ),
        ]

    def __str__(self) -> str:
        return f"{readable_job_name(self.wire_name)} {self.pk}"
