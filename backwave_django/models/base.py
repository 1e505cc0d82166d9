"""The base of the models that have partial indexes."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from django.db import models

if TYPE_CHECKING:
    from django.core.checks import CheckMessage


class PartlyIndexed(models.Model):
    """A model whose partial indexes and constraints a migration replaces, where there are none."""

    class Meta:
        abstract = True

    @classmethod
    def check(cls, **kwargs: Any) -> list[CheckMessage]:
        """Return Django's messages, without those about conditions that the database ignores."""
        ignored = {"models.W036", "models.W037"}
        return [message for message in super().check(**kwargs) if message.id not in ignored]
