"""The confirmation forms that users of the admin have submitted."""

from django.db import models


class Submission(models.Model):
    """A submitted form, stored so that it acts only once, however often a browser sends it.

    A repeated request finds this row, and shows its ``result``; see ``admin.base.submissions``.

    ``id`` is a keyed hash of the user, the URL and the values, which may include secrets. ``token``
    names the page that showed the form. ``result`` is NULL while the action runs.
    ``newest_audit_id`` is how far the audit log had got when the action ended.
    """

    id = models.CharField(primary_key=True, max_length=64)
    token = models.UUIDField()
    created_at = models.DateTimeField()
    result = models.TextField(null=True)  # noqa: DJ001 - NULL is "not yet"
    newest_audit_id = models.BigIntegerField(default=0)

    class Meta:
        default_permissions = ()
        indexes = [
            models.Index(name="backwave_submission_token", fields=["token"]),
            models.Index(name="backwave_submission_created", fields=["created_at"]),
        ]

    def __str__(self) -> str:
        return f"submission of form {self.token}"
