from django.db import migrations


class Migration(migrations.Migration):
    """The permission to rerun succeeded jobs."""

    dependencies = [
        ("backwave", "0053_alert_state"),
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
                    ("rerun_job", "Can rerun succeeded jobs"),
                ],
                "verbose_name": "job",
                "verbose_name_plural": "jobs",
            },
        ),
    ]
