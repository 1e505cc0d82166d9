from django.db import migrations, models


class Migration(migrations.Migration):
    """Jobs say what they are about, and job types have a page with a permission of its own."""

    dependencies = [
        ("backwave", "0019_shares"),
    ]

    operations = [
        # Running pumps lock schedules before jobs. The other order could deadlock.
        migrations.AddField(
            model_name="schedule",
            name="about",
            field=models.CharField(max_length=255, null=True, verbose_name="about"),
        ),
        migrations.AddField(
            model_name="job",
            name="about",
            field=models.CharField(max_length=255, null=True, verbose_name="about"),
        ),
        migrations.CreateModel(
            name="JobType",
            fields=[],
            options={
                "verbose_name": "job type",
                "verbose_name_plural": "job types",
                "permissions": [("run_jobtype", "Can run jobs of a type")],
                "proxy": True,
                "default_permissions": ("view",),
                "indexes": [],
                "constraints": [],
            },
            bases=("backwave.attemptcount",),
        ),
    ]
