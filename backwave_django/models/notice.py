"""The alerts that ``BACKWAVE["ALERTS"]`` has seen and reported."""

from django.db import models


class Notice(models.Model):
    """The state of the checks for alerts, in the row with an empty ``cause``.

    ``seen_at`` is the time of the last check, and ``next_check_at`` elects the process for the next
    one. ``state`` has the open incidents and the undelivered reports. Each other row is about a job
    that the closing of an owner has cancelled by way of its parent, and is purged after a day.
    """

    cause = models.CharField(primary_key=True, max_length=64)
    seen_at = models.DateTimeField()
    #: This is unused, but processes of 2.1 select it.
    reported_at = models.DateTimeField(null=True)
    next_check_at = models.DateTimeField(null=True)
    state = models.TextField(null=True)  # noqa: DJ001 - NULL from earlier releases

    class Meta:
        default_permissions = ()

    def __str__(self) -> str:
        return f"notice {self.cause}"
