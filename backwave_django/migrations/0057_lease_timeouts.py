from django.db import migrations, models


class Migration(migrations.Migration):
    """The timeout of an exclusive job whose function is still running."""

    dependencies = [("backwave", "0056_stopping_pumps")]

    operations = [migrations.AddField("lease", "pending_timeout", models.TextField(null=True))]
