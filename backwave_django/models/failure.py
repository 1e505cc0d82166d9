"""Groups of similar failures, which are kept longer than their jobs."""

from django.db import models
from django.utils.translation import gettext_lazy as _

from backwave_django.core.celery_names import readable_job_name


class FailureGroup(models.Model):
    """The jobs of one type whose last attempt failed in the same way.

    The jobs are those with the same ``wire_name`` and ``fingerprint``. This row adds when the first
    one failed like this, whether the failure stopped and came back, and who acknowledged it.
    ``last_at`` is up to a minute behind. ``error_class`` is empty if nothing was raised.
    """

    id = models.BigAutoField(primary_key=True)
    wire_name = models.CharField(_("type"), max_length=200)
    fingerprint = models.CharField(max_length=32)
    error_class = models.CharField(_("error"), max_length=255, default="", blank=True)
    first_at = models.DateTimeField(_("first seen"))
    last_at = models.DateTimeField(_("last seen"))
    back_at = models.DateTimeField(_("came back"), null=True)
    acknowledged_at = models.DateTimeField(_("acknowledged"), null=True)
    acknowledged_by = models.CharField(max_length=150, default="", blank=True)
    note = models.TextField(_("note"), default="", blank=True)

    class Meta:
        default_permissions = ("view",)
        permissions = [("acknowledge_failuregroup", "Can acknowledge failures")]
        verbose_name = _("failure")
        verbose_name_plural = _("failures")
        constraints = [
            models.UniqueConstraint(
                name="backwave_failure_cause", fields=["wire_name", "fingerprint"]
            ),
        ]
        indexes = [models.Index(name="backwave_failure_last", fields=["last_at"])]

    def __str__(self) -> str:
        return f"{readable_job_name(self.wire_name)}: {self.error_class or self.fingerprint}"
