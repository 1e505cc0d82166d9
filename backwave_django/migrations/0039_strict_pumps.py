from django.db import migrations, models


class Migration(migrations.Migration):
    """Whether each pump enforces strict rates."""

    dependencies = [("backwave", "0037_servers")]

    operations = [
        migrations.AddField(
            "pump", "enforces_strict_rates", models.BooleanField(default=False, db_default=False)
        ),
    ]
