"""The values that jobs save to continue later."""

from django.db import models
from django.utils.translation import gettext_lazy as _


class Checkpoint(models.Model):
    """One value that a job has saved: its position, which has no name, or the result of a step.

    ``value`` is JSON from the payload codec, written by ``version`` of the job type in the run
    ``run``. ``saves`` counts the writes, so that a write is not repeated when the response to
    its commit is lost. No index has a column that changes, because a position is written after
    every chunk.
    """

    id = models.BigAutoField(primary_key=True)
    job = models.ForeignKey(
        "backwave.Job", on_delete=models.DO_NOTHING, db_constraint=False, db_index=False
    )
    name = models.CharField(max_length=200)
    value = models.TextField()
    version = models.IntegerField()
    run = models.IntegerField()
    saves = models.IntegerField()
    saved_at = models.DateTimeField()

    class Meta:
        default_permissions = ()
        verbose_name = _("checkpoint")
        verbose_name_plural = _("checkpoints")
        constraints = [
            models.UniqueConstraint(name="backwave_checkpoint_name", fields=["job", "name"])
        ]
        # By this index, operators find the jobs that have a wait of some name.
        indexes = [models.Index(name="backwave_checkpoint_by_name", fields=["name"])]

    def __str__(self) -> str:
        return f"checkpoint {self.name!r} of job {self.job_id}"
