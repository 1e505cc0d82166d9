"""Operators' pauses and limits, and the state that pumps keep to enforce them.

``store.claim.parking`` explains parked jobs, and ``core.limits.reservations`` explains
reservations.
"""

from django.db import models
from django.db.models import Q
from django.utils.translation import gettext_lazy as _

from backwave_django.models.base import PartiallyIndexedModel


class Queue(models.Model):
    """A queue's pause and window. Without a row, it is not paused and has the declared window.

    ``window`` is set by an operator, and overrides the declared one.
    """

    name = models.CharField(_("name"), max_length=100, primary_key=True)
    paused = models.BooleanField(_("paused"), default=False)
    paused_at = models.DateTimeField(null=True)
    paused_until = models.DateTimeField(_("paused until"), null=True)
    paused_by = models.CharField(_("paused by"), max_length=150, null=True)  # noqa: DJ001
    pause_reason = models.TextField(_("reason"), null=True)  # noqa: DJ001
    window = models.CharField(_("window"), max_length=500, null=True)  # noqa: DJ001

    class Meta:
        default_permissions = ("view",)
        permissions = [
            ("pause_queue", "Can pause and resume queues"),
            ("change_queue_limit", "Can change queue limits"),
        ]
        verbose_name = _("queue")
        verbose_name_plural = _("queues")

    def __str__(self) -> str:
        return self.name


class JobTypePause(models.Model):
    """The last pause of the job type ``name``. Resuming it sets ``paused_until`` to that time.

    ``is_finished`` means that the pause has ended, and that none of its jobs is still parked.
    """

    name = models.CharField(max_length=200, primary_key=True)
    paused_at = models.DateTimeField()
    paused_until = models.DateTimeField(null=True)
    paused_by = models.CharField(max_length=150)
    pause_reason = models.TextField()
    is_finished = models.BooleanField()

    class Meta:
        default_permissions = ()
        indexes = [models.Index(name="backwave_pause_unfinished", fields=["is_finished"])]

    def __str__(self) -> str:
        return self.name


class ParkedJob(models.Model):
    """The real ``due_at`` of the job ``id``, which is postponed to ``parked_until``.

    ``pause`` is the name of the ``JobTypePause`` that has postponed it.
    """

    id = models.UUIDField(primary_key=True)
    pause = models.CharField(max_length=200)
    priority = models.SmallIntegerField()
    due_at = models.DateTimeField()
    parked_until = models.DateTimeField()

    class Meta:
        default_permissions = ()
        indexes = [
            models.Index(name="backwave_parked_order", fields=["pause", "priority", "due_at"])
        ]

    def __str__(self) -> str:
        return str(self.pk)


class Limit(PartiallyIndexedModel):
    """An operator's limit for one key: a queue's (``queue:mail``), a limit key, or a pattern.

    Limits declared in code or settings are not stored here. Rows whose source is ``code`` are
    ignored.
    """

    key = models.CharField(_("key"), max_length=200, primary_key=True)
    limit = models.IntegerField(_("limit"), null=True)
    rate = models.CharField(_("rate"), max_length=40, null=True)  # noqa: DJ001
    source = models.CharField(
        _("set by"),
        max_length=16,
        choices=[
            ("operator", _("operator")),
            ("pattern", _("operator, for a pattern")),
        ],
    )

    class Meta:
        default_permissions = ("view",)
        permissions = [("set_limit", "Can change limits of keys")]
        verbose_name = _("limit")
        verbose_name_plural = _("limits")
        constraints = [
            models.CheckConstraint(name="backwave_limit_positive", condition=Q(limit__gte=0)),
        ]
        indexes = [
            models.Index(
                name="backwave_limit_pattern", fields=["key"], condition=Q(source="pattern")
            ),
        ]

    def __str__(self) -> str:
        return self.key


class LimitChange(models.Model):
    """The last change to the limit or the hold of a key or a pattern.

    Pumps give it a ``number`` once it is committed, so that each of them reads it once.
    """

    key = models.CharField(max_length=200, primary_key=True)
    number = models.BigIntegerField(null=True)

    class Meta:
        default_permissions = ()
        indexes = [models.Index(name="backwave_limit_change_number", fields=["number"])]

    def __str__(self) -> str:
        return self.key


class Counter(models.Model):
    """The last number of the series ``name``.

    Unlike a sequence's, these numbers are committed in order, because the row stays locked until
    then. So a pump that has seen one number has missed no lower one.
    """

    name = models.CharField(max_length=32, primary_key=True)
    value = models.BigIntegerField()

    class Meta:
        default_permissions = ()

    def __str__(self) -> str:
        return self.name


class Bucket(models.Model):
    """The used part of one key's rate limit, as ``core.limits.buckets`` describes it.

    From ``full_at`` on, the full number of jobs that the rate allows may start immediately. A key
    without a row has a full bucket. The last start was at ``taken_at``, in ``queue``, and under
    ``rate``. A strict rate counts its recent starts in ``starts``.
    """

    key = models.CharField(max_length=200, primary_key=True)
    full_at = models.DateTimeField()
    rate = models.CharField(max_length=40, null=True)  # noqa: DJ001 - NULL from earlier releases
    taken_at = models.DateTimeField(null=True)
    queue = models.CharField(max_length=100, null=True)  # noqa: DJ001
    starts = models.TextField(null=True)  # noqa: DJ001 - NULL is "not strict"
    start_turn_at = models.DateTimeField(null=True)

    class Meta:
        default_permissions = ()

    def __str__(self) -> str:
        return self.key


class Hold(models.Model):
    """A hold on a limit key, which keeps its jobs from starting before ``until``.

    ``job_id`` is the job that requested the hold. The key's last outage began at
    ``outage_began_at``, and its latest hold ends at ``outage_until``.
    """

    key = models.CharField(max_length=200, primary_key=True)
    until = models.DateTimeField()
    job_id = models.UUIDField()
    outage_began_at = models.DateTimeField(null=True)
    outage_until = models.DateTimeField(null=True)

    class Meta:
        default_permissions = ()
        indexes = [models.Index(name="backwave_hold_until", fields=["until"])]

    def __str__(self) -> str:
        return self.key


class Reservation(models.Model):
    """The next start under the limit ``key``, kept for jobs with ``limit_key`` until ``until``.

    Other rows record in ``used_at`` when the jobs with one queue and limit key last used a
    reservation. Their ``key`` is a hash of these two.
    """

    key = models.CharField(max_length=200, primary_key=True)
    until = models.DateTimeField()
    limit_key = models.CharField(max_length=200, null=True)  # noqa: DJ001 - NULL is "nobody"
    queue = models.CharField(max_length=100, null=True)  # noqa: DJ001
    share = models.CharField(max_length=200, null=True)  # noqa: DJ001
    priority = models.SmallIntegerField(null=True)
    since = models.DateTimeField(null=True)
    used_at = models.DateTimeField(null=True)

    class Meta:
        default_permissions = ()
        indexes = [models.Index(name="backwave_reservation_until", fields=["until"])]

    def __str__(self) -> str:
        return self.key
