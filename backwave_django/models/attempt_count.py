"""Attempt counts for metrics and charts. The rows outlive the jobs that they count."""

from django.db import models
from django.utils.translation import gettext_lazy as _


class AttemptCount(models.Model):
    """The ``number`` of similar attempts that ended in the 5 minutes that begin at ``period``.

    ``kind`` is their outcome. ``wait_step`` and ``run_step`` are the histogram buckets of how long
    they waited and ran, and the ``..._seconds`` are the sums of those times. The rows whose period
    is ``ALL_TIME`` hold running totals; see ``core.lifecycle.attempt_counts``.
    """

    id = models.BigAutoField(primary_key=True)
    period = models.DateTimeField()
    wire_name = models.CharField(max_length=200)
    queue = models.CharField(max_length=100)
    kind = models.CharField(max_length=16)
    wait_step = models.SmallIntegerField()
    run_step = models.SmallIntegerField()
    number = models.BigIntegerField()
    wait_seconds = models.FloatField()
    run_seconds = models.FloatField()

    class Meta:
        default_permissions = ()
        constraints = [
            models.UniqueConstraint(
                name="backwave_attempt_count_key",
                fields=["period", "wire_name", "queue", "kind", "wait_step", "run_step"],
            ),
        ]

    def __str__(self) -> str:
        return f"{self.number} x {self.wire_name} {self.kind}"


class JobType(AttemptCount):
    """A proxy model that gives job types an admin page.

    Its primary key holds the job name.
    """

    class Meta:
        proxy = True
        default_permissions = ("view",)
        permissions = [
            ("run_jobtype", "Can run jobs of a type"),
            ("pause_jobtype", "Can pause and resume job types"),
        ]
        verbose_name = _("job type")
        verbose_name_plural = _("job types")

    def __str__(self) -> str:
        return str(self.pk)


class Dashboard(AttemptCount):
    """A proxy model that gives the dashboard an entry in the admin's sidebar."""

    class Meta:
        proxy = True
        default_permissions = ()
        verbose_name = _("dashboard")
        verbose_name_plural = _("dashboard")
