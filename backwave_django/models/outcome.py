"""The append-only record of how each attempt ended, and of jobs that ended without an attempt."""

from django.db import models
from django.utils.translation import gettext_lazy as _

from backwave_django.models.base import PartiallyIndexedModel


class Outcome(PartiallyIndexedModel):
    """The recorded end of one attempt. ``run`` is NULL when no lease was involved."""

    id = models.BigAutoField(primary_key=True)
    job = models.ForeignKey(
        "backwave.Job",
        on_delete=models.CASCADE,
        db_constraint=False,
        db_index=False,
        related_name="outcomes",
    )
    run = models.IntegerField(null=True)
    attempt = models.IntegerField()
    kind = models.CharField(_("what happened"), max_length=16)
    state = models.CharField(_("state after"), max_length=16)
    cause = models.CharField(max_length=16, null=True)  # noqa: DJ001 - NULL is "not terminal"
    pump_id = models.UUIDField(_("pump"), null=True)
    started_at = models.DateTimeField(null=True)
    finished_at = models.DateTimeField()
    error_class = models.CharField(max_length=255, null=True)  # noqa: DJ001
    message = models.TextField(null=True)  # noqa: DJ001
    traceback = models.TextField(null=True)  # noqa: DJ001
    fingerprint = models.CharField(max_length=32, null=True)  # noqa: DJ001
    log = models.TextField(null=True)  # noqa: DJ001
    next_due_at = models.DateTimeField(null=True)
    #: After a shared call, the job that has led it. Only that job's row has the call's log, and the
    #: IDs of its ``followers``, in hexadecimal and separated by spaces.
    leader = models.UUIDField(null=True)
    followers = models.TextField(null=True)  # noqa: DJ001 - NULL is "led no shared call"
    #: The limit key whose outage the job waits out until ``next_due_at``.
    outage_key = models.CharField(max_length=200, null=True)  # noqa: DJ001

    class Meta:
        default_permissions = ("view",)
        verbose_name = _("outcome")
        verbose_name_plural = _("outcomes")
        constraints = [
            models.UniqueConstraint(name="backwave_outcome_run", fields=["job", "run"]),
        ]
        indexes = [
            models.Index(
                name="backwave_outcome_outage",
                fields=["outage_key", "next_due_at"],
                condition=models.Q(outage_key__isnull=False),
            ),
            models.Index(
                name="backwave_outcome_call",
                fields=["leader"],
                condition=models.Q(leader__isnull=False),
            ),
        ]

    def __str__(self) -> str:
        return f"{self.kind} (attempt {self.attempt})"
