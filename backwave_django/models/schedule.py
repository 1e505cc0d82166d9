"""Schedules, which enqueue jobs as time passes."""

from datetime import UTC, datetime

from django.core.exceptions import ValidationError
from django.db import models
from django.db.models import Q
from django.utils.translation import gettext_lazy as _

from backwave_django.core.errors import InvalidOption
from backwave_django.core.schedules.rules import ScheduleRule
from backwave_django.models.base import JSONDictField

_ARBITRARY_ANCHOR_TIME = datetime(2024, 1, 1, tzinfo=UTC)


class Schedule(models.Model):
    """A cron expression or an interval, with the job that it enqueues.

    ``cursor`` is the instant up to which every scheduled time has been handled, and ``next_at`` is
    the first scheduled time after it. ``priority`` is not inverted: high numbers run first.
    """

    name = models.CharField(_("name"), max_length=200, primary_key=True)
    cron = models.CharField(_("cron expression"), max_length=200, null=True)  # noqa: DJ001
    every_seconds = models.FloatField(_("interval in seconds"), null=True)
    timezone = models.CharField(_("time zone"), max_length=64, default="UTC")
    start_at = models.DateTimeField(_("start"), null=True, blank=True)
    end_at = models.DateTimeField(_("end"), null=True, blank=True)
    wire_name = models.CharField(_("type"), max_length=200)
    queue = models.CharField(_("queue"), max_length=100)
    priority = models.SmallIntegerField(default=0)
    payload = models.TextField(_("payload"))
    payload_version = models.IntegerField(default=1)
    tags = JSONDictField(_("tags"), null=True, blank=True)
    limit_key = models.CharField(_("limit key"), max_length=200, null=True, blank=True)  # noqa: DJ001
    share = models.CharField(_("share"), max_length=200, default="", db_default="", blank=True)
    about = models.CharField(_("about"), max_length=255, null=True)  # noqa: DJ001
    #: The owner of its jobs, or empty for ``NOBODY``. ``owner`` says whose code has stored the row.
    job_owner = models.CharField(_("owner"), max_length=200, null=True, blank=True)  # noqa: DJ001
    even_if_closed = models.BooleanField(default=False, db_default=False)
    catch_up = models.CharField(
        _("missed ticks"),
        max_length=16,
        default="skip",
        choices=[("skip", _("skip them")), ("coalesce", _("make up for them with one job"))],
    )
    no_overlap = models.BooleanField(_("no overlap"), default=False)
    enabled = models.BooleanField(_("enabled"), default=True)
    owner = models.CharField(max_length=100, null=True)  # noqa: DJ001 - NULL: made in the admin
    #: The number of the newest release that has declared it, if the project numbers them.
    release = models.BigIntegerField(null=True)
    retired_at = models.DateTimeField(null=True)
    cursor = models.DateTimeField(null=True)
    next_at = models.DateTimeField(_("next tick"), null=True)
    skipped = models.IntegerField(_("skipped ticks"), default=0)
    last_skipped_at = models.DateTimeField(null=True)
    last_skip_reason = models.CharField(max_length=16, null=True)  # noqa: DJ001
    problem = models.TextField(_("problem"), default="", blank=True)
    #: The time of a missed run. The next run clears it, and so does an acknowledgement.
    missed_at = models.DateTimeField(null=True)
    #: Empty unless the schedule is from ``save_schedule()``. Such schedules have the same shape if
    #: only their times and the values of their arguments differ, so a check can read one of each.
    shape = models.CharField(max_length=16, default="", db_default="", blank=True)
    #: With ``each``: the end of the last pause or retirement, during which no run counts as missed.
    resumed_at = models.DateTimeField(null=True, blank=True)
    created_at = models.DateTimeField()

    class Meta:
        default_permissions = ("view", "add", "change", "delete")
        permissions = [
            ("pause_schedule", "Can pause and resume schedules"),
            ("trigger_schedule", "Can run schedules now"),
        ]
        verbose_name = _("schedule")
        verbose_name_plural = _("schedules")
        constraints = [
            models.CheckConstraint(
                name="backwave_schedule_rule",
                condition=Q(cron__isnull=False, every_seconds__isnull=True)
                | Q(cron__isnull=True, every_seconds__gt=0),
            ),
        ]
        indexes = [
            models.Index(name="backwave_schedule_due", fields=["enabled", "next_at", "name"]),
            models.Index(name="backwave_schedule_shape", fields=["shape", "name"]),
            models.Index(name="backwave_schedule_owner", fields=["owner"]),
            models.Index(name="backwave_schedule_job_owner", fields=["job_owner", "name"]),
            models.Index(name="backwave_schedule_missed", fields=["missed_at"]),
        ]

    def __str__(self) -> str:
        return self.name

    def clean(self) -> None:
        """Raise ``ValidationError``, keyed by field, if the rule is invalid.

        ``save`` does not call this.
        """
        try:
            ScheduleRule(
                cron=self.cron,
                every_seconds=self.every_seconds,
                timezone=self.timezone,
                start_at=self.start_at,
                end_at=self.end_at,
            ).timetable(anchor=_ARBITRARY_ANCHOR_TIME)
        except InvalidOption as error:
            field_name = {"every": "every_seconds"}.get(error.option, error.option)
            raise ValidationError({field_name: error.hint}) from None
