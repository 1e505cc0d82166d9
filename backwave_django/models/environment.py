"""The environment that the database belongs to."""

from django.db import models


class Environment(models.Model):
    """The ``ENVIRONMENT`` setting of the pumps that may use this database.

    The row is part of each dump, so the pumps of another environment can recognize a copy. A
    dump that is loaded into another environment's database adds a second row, which stops all
    pumps.
    """

    name = models.CharField(max_length=100, primary_key=True)

    class Meta:
        default_permissions = ()

    def __str__(self) -> str:
        return self.name
