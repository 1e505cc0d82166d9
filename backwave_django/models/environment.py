"""The environment that the database belongs to."""

from django.db import models


class Environment(models.Model):
    """The ``ENVIRONMENT`` setting of the pumps that may use this database. It has at most one row.

    The row is part of each dump, so the pumps of another environment can recognize a copy.
    """

    id = models.SmallIntegerField(primary_key=True)
    name = models.CharField(max_length=100)

    class Meta:
        default_permissions = ()

    def __str__(self) -> str:
        return self.name
