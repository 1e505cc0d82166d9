"""The stored retention periods of job types; see ``core.lifecycle.type_retention``."""

from django.db import models


class RetentionRule(models.Model):
    """How long the code of the project ``owner`` keeps a type's jobs in one state.

    ``seconds`` is NULL for forever. If the period ``is_minimum``, a longer one of the job's group
    or project applies instead.
    """

    id = models.BigAutoField(primary_key=True)
    owner = models.CharField(max_length=100)
    wire_name = models.CharField(max_length=200)
    state = models.CharField(max_length=16)
    seconds = models.FloatField(null=True)
    is_minimum = models.BooleanField()

    class Meta:
        default_permissions = ()
        constraints = [
            models.UniqueConstraint(
                name="backwave_retention_rule_key", fields=["wire_name", "state", "owner"]
            ),
        ]

    def __str__(self) -> str:
        return f"{self.wire_name} {self.state}"
