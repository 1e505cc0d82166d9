from django.db import migrations

from backwave_django.migrations._mysql import drop_locks, fit


class Migration(migrations.Migration):
    """Collations, indexes and locks for MySQL and MariaDB. Other databases stay as they are."""

    atomic = False
    dependencies = [("backwave", "0030_notices")]

    operations = [migrations.RunPython(fit, drop_locks, hints={"model_name": "job"})]
