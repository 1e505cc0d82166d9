"""The alerts that ``BACKWAVE["ALERTS"]`` has seen and reported."""

from django.db import models


class Notice(models.Model):
    """What the checks for alerts remember. The table has two kinds of rows.

    The row with an empty ``cause`` has the state of the checks. ``seen_at`` is the time of the last
    one, and ``next_check_at`` elects the process for the next. ``state`` has the open incidents and
    the undelivered reports.

    Each other row names, in ``cause``, a job that was cancelled because its parent's owner was
    closed. Such a row raises an alert, and is purged after a day.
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
