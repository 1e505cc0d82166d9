from django.db import migrations, models


class Migration(migrations.Migration):
    """The links between a restarted workflow and its copy."""

    dependencies = [("backwave", "0065_turns_of_starts")]

    operations = [
        migrations.AddField("workflow", "restarted_as", models.UUIDField(null=True)),
        migrations.AddField("workflow", "restart_of", models.UUIDField(null=True)),
    ]
