from django.db import migrations, models


class Migration(migrations.Migration):
    """The facts by which a requeue avoids finished work, and a purge keeps what a requeue needs."""

    dependencies = [("backwave", "0035_saved_schedules")]

    operations = [
        migrations.AddField("job", "if_duplicate", models.CharField(max_length=24, null=True)),
        migrations.AddField("job", "key_has_succeeded", models.BooleanField(null=True)),
        migrations.AddField("job", "kept_until", models.DateTimeField(null=True)),
    ]
