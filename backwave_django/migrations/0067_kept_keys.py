from django.db import migrations, models


class Migration(migrations.Migration):
    """The limit key of which a job keeps a slot until it has finished."""

    dependencies = [("backwave", "0066_restarts_of_workflows")]

    operations = [
        migrations.AddField("job", "kept_key", models.CharField(max_length=200, null=True)),
    ]
