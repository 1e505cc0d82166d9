from django.db import migrations, models


class Migration(migrations.Migration):
    """The outage that a limit key's holds belong to."""

    dependencies = [("backwave", "0060_operator_marks")]

    operations = [
        migrations.AddField("hold", "outage_began_at", models.DateTimeField(null=True)),
        migrations.AddField("hold", "outage_until", models.DateTimeField(null=True)),
    ]
