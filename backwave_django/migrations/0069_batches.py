from django.db import migrations, models

from backwave_django.migrations._columns import AddFieldSeparately


class Migration(migrations.Migration):
    """The columns by which several jobs share one call."""

    atomic = False
    dependencies = [("backwave", "0068_index_of_kept_keys")]

    operations = [
        AddFieldSeparately("job", "batch_key", models.CharField(max_length=40, null=True)),
        AddFieldSeparately("job", "batch_items", models.SmallIntegerField(null=True)),
        AddFieldSeparately("lease", "leader", models.UUIDField(null=True)),
        AddFieldSeparately("outcome", "leader", models.UUIDField(null=True)),
        AddFieldSeparately("outcome", "followers", models.TextField(null=True)),
    ]
