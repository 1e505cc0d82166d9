from django.db import migrations, models


class Migration(migrations.Migration):
    """The record of a batch job's done and failed items."""

    dependencies = [("backwave", "0074_indexes_of_the_purge")]

    operations = [migrations.AddField("job", "item_record", models.TextField(null=True))]
