from django.db import migrations, models

from backwave_django.migrations._indexes import AddIndexOnline


class Migration(migrations.Migration):
    """The permission to end waits, and an index that finds jobs by the name of a wait."""

    atomic = False
    dependencies = [
        ("backwave", "0032_activity_of_leases"),
    ]

    operations = [
        migrations.AlterModelOptions(
            name="job",
            options={
                "default_permissions": ("view",),
                "permissions": [
                    ("view_job_sensitive", "Can view sensitive job data"),
                    ("requeue_job", "Can requeue jobs"),
                    ("cancel_job", "Can cancel jobs"),
                    ("run_job_now", "Can run jobs now"),
                    ("move_job", "Can change the queue and priority of jobs"),
                    ("delete_job", "Can delete jobs"),
                    ("send_job_event", "Can send events to jobs"),
                    ("end_job_wait", "Can end the waits of jobs"),
                ],
                "verbose_name": "job",
                "verbose_name_plural": "jobs",
            },
        ),
        AddIndexOnline(
            model_name="checkpoint",
            index=models.Index(fields=["name"], name="backwave_checkpoint_by_name"),
        ),
    ]
