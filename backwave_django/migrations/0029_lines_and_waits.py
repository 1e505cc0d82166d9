from django.db import migrations, models


class Migration(migrations.Migration):
    """The kind of a dependency, and the permission to send events."""

    dependencies = [("backwave", "0028_celery")]

    operations = [
        migrations.AddField(
            model_name="dependency", name="kind", field=models.CharField(max_length=16, null=True)
        ),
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
                ],
                "verbose_name": "job",
                "verbose_name_plural": "jobs",
            },
        ),
    ]
