from django.db import migrations, models


class Migration(migrations.Migration):
    """The columns by which several jobs share one call."""

    dependencies = [("backwave", "0068_index_of_kept_keys")]

    operations = [
        migrations.AddField("job", "batch_key", models.CharField(max_length=40, null=True)),
        migrations.AddField("job", "batch_items", models.SmallIntegerField(null=True)),
        migrations.AddField("lease", "leader", models.UUIDField(null=True)),
        migrations.AddField("outcome", "leader", models.UUIDField(null=True)),
        migrations.AddField("outcome", "followers", models.TextField(null=True)),
    ]
