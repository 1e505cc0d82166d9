"""The owners that are closed. An open owner has no row."""

from django.db import models


class ClosedOwner(models.Model):
    """An owner whose jobs are stopped, and perhaps erased.

    Pumps do that work in visits, one page of rows per transaction. The next step is due at
    ``visit_at``, and continues from ``stage`` and the job in the ``after_...`` columns. An
    ``obstacle`` is what has held up the erasure. ``core.lifecycle.owners.ClosedOwner`` explains
    each column.
    """

    name = models.CharField(max_length=200, primary_key=True)
    closed_at = models.DateTimeField()
    closing_id = models.UUIDField()
    visit_at = models.DateTimeField()
    erase_at = models.DateTimeField(null=True)
    erased_at = models.DateTimeField(null=True)
    stage = models.CharField(max_length=16)
    after_ended_at = models.DateTimeField(null=True)
    after_id = models.UUIDField(null=True)
    is_incomplete = models.BooleanField()
    obstacle = models.CharField(max_length=16, null=True)  # noqa: DJ001 - NULL is "none"
    obstacle_job = models.UUIDField(null=True)
    held_up_since = models.DateTimeField(null=True)

    class Meta:
        default_permissions = ()
        permissions = [
            ("close_owner", "Can close and reopen owners"),
            ("erase_owner", "Can erase owners"),
        ]
        indexes = [
            models.Index(name="backwave_closed_owner_visit", fields=["visit_at"]),
            models.Index(name="backwave_closed_owner_held_up", fields=["held_up_since"]),
        ]

    def __str__(self) -> str:
        return self.name
