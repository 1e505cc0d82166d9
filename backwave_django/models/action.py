"""The audit log of operator actions."""

from collections.abc import Sequence
from typing import Any

from django.conf import settings
from django.core.exceptions import ObjectDoesNotExist
from django.db import models
from django.db.models.fields.related_descriptors import ForwardManyToOneDescriptor
from django.utils.translation import gettext_lazy as _

from backwave_django.models.base import JSONDictField, PartiallyIndexedModel


class _NoneIfDeletedDescriptor(ForwardManyToOneDescriptor):  # type: ignore[type-arg]  # generic in stubs only
    def get_object(self, instance: models.Model) -> Any:
        try:
            return super().get_object(instance)
        except ObjectDoesNotExist:
            return None


class _DeletableUserForeignKey(models.ForeignKey):
    """A foreign key that reads as ``None`` if its user was deleted.

    Without this, ``dumpdata`` would fail.
    """

    forward_related_accessor_class = _NoneIfDeletedDescriptor

    def deconstruct(self) -> tuple[str, str, Sequence[Any], dict[str, Any]]:
        """Describe this field as a plain ``ForeignKey``.

        That way, migrations do not import Backwave's code.
        """
        name, _path, args, kwargs = super().deconstruct()
        return name, "django.db.models.ForeignKey", args, kwargs


class OperatorAction(PartiallyIndexedModel):
    """One operator action, written in the transaction that carried it out. Append-only.

    An action on many jobs has a summary entry of the kind ``jobs``, whose ``after`` counts the
    results so far. Each of its jobs also has an entry, whose ``part_of`` is the summary.

    ``actor`` may name a user who was deleted. Users often have another database than jobs, so
    deleting one must not touch this table.
    """

    id = models.BigAutoField(primary_key=True)
    at = models.DateTimeField(_("when"))
    actor_name = models.CharField(_("who"), max_length=150)
    actor = _DeletableUserForeignKey(
        settings.AUTH_USER_MODEL,
        verbose_name=_("user"),
        null=True,
        on_delete=models.DO_NOTHING,
        db_constraint=False,
        related_name="+",
    )
    source = models.CharField(_("from"), max_length=16)
    action = models.CharField(_("action"), max_length=32)
    target_kind = models.CharField(max_length=16)
    target = models.CharField(_("target"), max_length=200)
    reason = models.TextField(_("reason"), default="", blank=True)
    before = JSONDictField(default=dict)
    after = JSONDictField(default=dict)
    result = models.CharField(_("result"), max_length=16)
    part_of = models.ForeignKey(
        "self",
        null=True,
        on_delete=models.DO_NOTHING,
        db_constraint=False,
        db_index=False,
        related_name="parts",
    )

    class Meta:
        default_permissions = ("view",)
        verbose_name = _("operator action")
        verbose_name_plural = _("audit log")
        indexes = [
            models.Index(name="backwave_action_target", fields=["target_kind", "target", "id"]),
            models.Index(name="backwave_action_at", fields=["at"]),
            models.Index(
                name="backwave_action_whole",
                fields=["id"],
                condition=models.Q(part_of__isnull=True),
            ),
            models.Index(
                name="backwave_action_parts",
                fields=["part_of", "id"],
                condition=models.Q(part_of__isnull=False),
            ),
        ]

    def __str__(self) -> str:
        return f"{self.actor_name}: {self.action} {self.target}"
