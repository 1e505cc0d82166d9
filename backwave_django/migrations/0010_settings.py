from django.db import migrations, models


class Migration(migrations.Migration):
    """The settings of each pump in the registry."""

    dependencies = [("backwave", "0009_own_policies")]

    operations = [
        migrations.AddField(
            model_name="pump",
            name="settings",
            field=models.JSONField(null=True, verbose_name="settings"),
        ),
    ]
