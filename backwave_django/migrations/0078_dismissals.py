from django.db import migrations, models


class Migration(migrations.Migration):
    """The columns and the permission with which operators dismiss and correct failed jobs."""

    dependencies = [("backwave", "0077_ledgers")]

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
                    ("dismiss_job", "Can dismiss and correct failed jobs"),
                ],
                "verbose_name": "job",
                "verbose_name_plural": "jobs",
            },
        ),
        migrations.AddField("job", "dismissed_ending", models.DateTimeField(null=True)),
        migrations.AddField("job", "dismissal", models.TextField(null=True)),
    ]
