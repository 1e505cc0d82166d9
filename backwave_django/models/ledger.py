"""What the schedules with ``each`` remember of their rows. See ``core.schedules.row_runs``."""

from django.db import models


class Ledger(models.Model):
    """The state of one schedule's walks. It outlives the schedule's retirement, and its name."""

    id = models.BigAutoField(primary_key=True)
    name = models.CharField(max_length=200)
    shape = models.CharField(max_length=32)
    rule = models.TextField()
    at_field = models.TextField()
    floor_seconds = models.BigIntegerField()
    walked_at = models.DateTimeField(null=True)
    shift_seconds = models.BigIntegerField()
    within_seconds = models.BigIntegerField()
    revision = models.BigIntegerField()
    enqueued = models.BigIntegerField()
    cancelled = models.BigIntegerField()
    overlapped = models.BigIntegerField()

    class Meta:
        default_permissions = ()
        constraints = [models.UniqueConstraint(name="backwave_ledger_name", fields=["name"])]

    def __str__(self) -> str:
        return self.name


class LedgerEntry(models.Model):
    """The last run of one row. It has no further index, because each run writes it."""

    pk = models.CompositePrimaryKey("ledger", "row_key")
    ledger = models.BigIntegerField()
    row_key = models.CharField(max_length=64)
    seconds = models.BigIntegerField()
    local_seconds = models.BigIntegerField(null=True)
    job_id = models.UUIDField(null=True)
    manual_walk = models.UUIDField(null=True)
    is_released = models.BooleanField()

    class Meta:
        default_permissions = ()

    def __str__(self) -> str:
        return f"row {self.row_key} in ledger {self.ledger}"
