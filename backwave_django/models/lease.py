"""Leases: one small row for each running job. Only its holder can record the outcome."""

from django.db import models
from django.utils.translation import gettext_lazy as _

from backwave_django.models.base import PartiallyIndexedModel


class Lease(PartiallyIndexedModel):
    """A pump's right to run one attempt of a job, until ``expires_at``.

    The row is deleted exactly once, when an outcome is recorded. ``retry`` holds the attempt's
    retry policy, so that any process can end an expired attempt. ``job`` has no foreign key
    constraint, because its trigger would cost more than the statements. If a job is deleted in SQL,
    the next sweep deletes its lease.
    """

    id = models.UUIDField(primary_key=True, editable=False)
    job = models.OneToOneField(
        "backwave.Job", on_delete=models.CASCADE, db_constraint=False, related_name="lease"
    )
    queue = models.CharField(max_length=100)
    limit_key = models.CharField(max_length=200, null=True)  # noqa: DJ001 - NULL is "no key"
    pump_id = models.UUIDField(_("pump"))
    run = models.IntegerField()
    acquired_at = models.DateTimeField(_("acquired"))
    expires_at = models.DateTimeField(_("expires"))
    cancel_requested = models.BooleanField(_("cancellation requested"), default=False)
    retry = models.CharField(max_length=120)
    progress_done = models.BigIntegerField(null=True)
    progress_total = models.BigIntegerField(null=True)
    progress_message = models.CharField(max_length=200, null=True)  # noqa: DJ001
    progress_data = models.TextField(null=True)  # noqa: DJ001 - NULL is "reported none"
    log = models.TextField(null=True)  # noqa: DJ001 - the last lines, as of the last heartbeat
    #: When the attempt last reported progress or logged a line. Earlier releases write none.
    active_at = models.DateTimeField(null=True)
    #: For a suspect of a crash, whether it is waiting for its turn or running: a ``TrialStage``.
    trial = models.CharField(max_length=16, null=True)  # noqa: DJ001
    #: The timeout of a job whose function is still running, as JSON.
    pending_timeout = models.TextField(null=True)  # noqa: DJ001 - NULL is "has not timed out"
    #: The frames of the attempt's last stack sample, and when that was taken.
    stack = models.TextField(null=True)  # noqa: DJ001 - NULL is "not sampled"
    sampled_at = models.DateTimeField(null=True)
    #: With ``batch``, the job whose call this one shares. Only its lease counts against limits.
    leader = models.UUIDField(null=True)

    class Meta:
        default_permissions = ("view",)
        verbose_name = _("lease")
        verbose_name_plural = _("leases")
        indexes = [
            models.Index(name="backwave_lease_queue", fields=["queue"]),
            models.Index(
                name="backwave_lease_limit_key",
                fields=["limit_key"],
                condition=models.Q(limit_key__isnull=False),
            ),
            models.Index(name="backwave_lease_expires", fields=["expires_at"]),
            models.Index(name="backwave_lease_pump", fields=["pump_id"]),
        ]

    def __str__(self) -> str:
        return f"lease {self.pk}"
