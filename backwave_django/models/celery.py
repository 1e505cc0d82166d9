"""The results and chords of Celery's tasks. The tables stay empty in projects without Celery."""

from django.db import models

from backwave_django.models.base import PartiallyIndexedModel


class CeleryValue(PartiallyIndexedModel):
    """A Celery task's encoded result, or a marker such as a revocation, stored under a name.

    Nothing replaces a value that ``is_final``. Without ``expires_at``, it is kept forever,
    unless its ``owner`` is erased.
    """

    name = models.CharField(max_length=255, primary_key=True)
    value = models.BinaryField()
    is_final = models.BooleanField()
    expires_at = models.DateTimeField(null=True)
    owner = models.CharField(max_length=200, null=True)  # noqa: DJ001

    class Meta:
        default_permissions = ()
        indexes = [
            models.Index(name="backwave_celery_value_expires", fields=["expires_at"]),
            models.Index(
                name="backwave_celery_value_owner",
                fields=["owner"],
                condition=models.Q(owner__isnull=False),
            ),
        ]

    def __str__(self) -> str:
        return self.name


class CeleryChord(models.Model):
    """The counters of one Celery chord. Each member locks this row while it adds its result.

    The chord has ``size`` members, and ``added`` more that joined while it ran. ``expires_at`` is
    set once all members have ``ended``. ``is_done`` means that the chord's body is enqueued.
    """

    name = models.CharField(max_length=255, primary_key=True)
    size = models.IntegerField(null=True)
    added = models.IntegerField(default=0)
    ended = models.IntegerField(default=0)
    is_done = models.BooleanField(default=False)
    expires_at = models.DateTimeField(null=True)

    class Meta:
        default_permissions = ()
        indexes = [models.Index(name="backwave_celery_chord_expires", fields=["expires_at"])]

    def __str__(self) -> str:
        return self.name


class CeleryPart(PartiallyIndexedModel):
    """The result of one member of a chord."""

    id = models.BigAutoField(primary_key=True)
    chord = models.ForeignKey(
        CeleryChord, on_delete=models.DO_NOTHING, db_constraint=False, db_index=False
    )
    task = models.CharField(max_length=255)
    position = models.IntegerField(null=True)
    value = models.BinaryField()
    has_failed = models.BooleanField()
    owner = models.CharField(max_length=200, null=True)  # noqa: DJ001

    class Meta:
        default_permissions = ()
        indexes = [
            models.Index(
                name="backwave_celery_part_owner",
                fields=["owner"],
                condition=models.Q(owner__isnull=False),
            )
        ]
        constraints = [
            models.UniqueConstraint(name="backwave_celery_part_task", fields=["chord", "task"])
        ]

    def __str__(self) -> str:
        return f"part {self.task} of chord {self.chord_id}"
