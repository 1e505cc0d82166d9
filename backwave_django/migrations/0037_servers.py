from django.db import migrations, models


class Migration(migrations.Migration):
    """The database server that each pump writes to."""

    dependencies = [("backwave", "0036_recovery")]

    operations = [
        migrations.AddField("pump", "server", models.TextField(null=True)),
        migrations.AddField("pump", "server_since", models.DateTimeField(null=True)),
    ]
