from django.db import migrations, models

from backwave_django.migrations._indexes import AddIndexOnline


class Migration(migrations.Migration):
    """Indexes for retention by queue, failures, shares and business objects."""

    atomic = False
    dependencies = [("backwave", "0022_last_lines_and_former_pumps")]

    operations = [
        AddIndexOnline(
            model_name="job",
            index=models.Index(
                condition=models.Q(
                    (
                        "state__in",
                        ["succeeded", "dead_lettered", "quarantined", "expired", "cancelled"],
                    )
                ),
                fields=["state", "queue", "terminal_at", "id"],
                name="backwave_job_retention",
            ),
        ),
        AddIndexOnline(
            model_name="job",
            index=models.Index(
                condition=models.Q(
                    ("fingerprint__isnull", False),
                    (
                        "state__in",
                        ["scheduled", "awaiting", "leased", "dead_lettered", "quarantined"],
                    ),
                ),
                fields=["wire_name", "fingerprint", "failed_at", "state"],
                name="backwave_job_failing",
            ),
        ),
        AddIndexOnline(
            model_name="job",
            index=models.Index(
                condition=models.Q(("limit_key__isnull", False), ("state", "scheduled")),
                fields=["queue", "share", "limit_key", "priority", "due_at", "id"],
                name="backwave_job_claim_shares",
            ),
        ),
        AddIndexOnline(
            model_name="job",
            index=models.Index(
                condition=models.Q(("about__isnull", False)),
                fields=["about", "terminal_at", "id"],
                name="backwave_job_about",
            ),
        ),
    ]
