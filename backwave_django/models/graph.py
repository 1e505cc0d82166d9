"""Dependencies between jobs, the parents whose children a sweep must update, and workflows."""

from django.db import models
from django.utils.translation import gettext_lazy as _

from backwave_django.models.base import JSONDictField, PartiallyIndexedModel


class Dependency(PartiallyIndexedModel):
    """An edge that makes ``child`` wait until ``parent`` has finished, when it becomes ``settled``.

    An edge outlives its parent if the child needed a success that never came, so that no requeue
    starts that child. So do the edges of a parent that was deleted by hand, until the next sweep.

    ``kind`` is NULL for ``after=``. It is ``line`` for the next job of a unique key, and ``gather``
    for a job that waits in ``ctx.gather()``. If a step is not stored because it is a duplicate, its
    children get ``inherited`` edges to its parents, which ``ctx.parents`` leaves out.
    """

    id = models.BigAutoField(primary_key=True)
    parent = models.ForeignKey(
        "backwave.Job",
        on_delete=models.DO_NOTHING,
        db_constraint=False,
        db_index=False,
        related_name="child_edges",
    )
    child = models.ForeignKey(
        "backwave.Job",
        on_delete=models.CASCADE,
        db_constraint=False,
        db_index=False,
        related_name="parent_edges",
    )
    mode = models.CharField(
        max_length=16, choices=[("on_success", _("on success")), ("on_any", _("on any end"))]
    )
    settled = models.BooleanField(default=False)
    kind = models.CharField(max_length=16, null=True)  # noqa: DJ001 - earlier releases write none

    class Meta:
        default_permissions = ("view",)
        verbose_name = _("dependency")
        verbose_name_plural = _("dependencies")
        constraints = [
            models.UniqueConstraint(name="backwave_dependency_edge", fields=["parent", "child"]),
        ]
        indexes = [
            models.Index(name="backwave_dependency_child", fields=["child"]),
            models.Index(
                name="backwave_dependency_open",
                fields=["parent", "child"],
                condition=models.Q(settled=False),
            ),
        ]

    def __str__(self) -> str:
        return f"{self.parent_id} -> {self.child_id}"


class SettleQueue(models.Model):
    """A finished parent whose children the next sweep must update.

    A parent gets a row if its dependencies were too many, were locked, or were added as it
    finished.
    """

    id = models.BigAutoField(primary_key=True)
    parent_id = models.UUIDField()

    class Meta:
        default_permissions = ()
        indexes = [models.Index(name="backwave_settle_parent", fields=["parent_id"])]

    def __str__(self) -> str:
        return str(self.parent_id)


class Workflow(models.Model):
    """A named set of jobs with dependencies. Its status follows from the states of the jobs.

    ``steps`` maps step names to job IDs; ``size`` is how many jobs the workflow began with.
    ``cancelled_at`` is set from a cancellation until a retry. A restart sets it too, and
    links the two workflows with ``restarted_as`` and ``restart_of``.
    ``deleted_state`` is the worst state among its deleted jobs, unless all of those succeeded.
    """

    id = models.UUIDField(primary_key=True, editable=False)
    name = models.CharField(_("name"), max_length=200)
    created_at = models.DateTimeField(_("created"))
    steps = JSONDictField(null=True)
    size = models.IntegerField(_("jobs"), null=True)
    cancelled_at = models.DateTimeField(_("cancelled"), null=True)
    restarted_as = models.UUIDField(null=True)
    restart_of = models.UUIDField(null=True)
    #: Whether the workflow had been cancelled when it was restarted.
    was_cancelled = models.BooleanField(null=True)
    deleted_state = models.CharField(max_length=16, null=True)  # noqa: DJ001 - NULL from earlier releases

    class Meta:
        default_permissions = ("view",)
        permissions = [
            ("cancel_workflow", "Can cancel workflows"),
            ("retry_workflow", "Can retry workflows in place"),
            ("restart_workflow", "Can restart workflows"),
        ]
        verbose_name = _("workflow")
        verbose_name_plural = _("workflows")

    def __str__(self) -> str:
        return self.name
