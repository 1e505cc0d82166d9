"""The alerts that ``BACKWAVE["ALERTS"]`` has seen and reported."""

from django.db import models


class Notice(models.Model):
    """A problem, when a check last saw it, and when it was reported. ``cause`` is a hash.

    The row with an empty cause elects the process that checks for alerts next. Its ``seen_at`` is
    the time of the last check. In other rows, ``next_check_at`` is when a problem that has
    returned is reported again. One more row records that the last delivery failed.
    """

    cause = models.CharField(primary_key=True, max_length=64)
    seen_at = models.DateTimeField()
    reported_at = models.DateTimeField(null=True)
    next_check_at = models.DateTimeField(null=True)

    class Meta:
        default_permissions = ()

    def __str__(self) -> str:
        return f"notice {self.cause}"
