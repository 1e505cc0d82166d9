from django.db import migrations, models


class Migration(migrations.Migration):
    # Holding one table while waiting for the other could deadlock with jobs that read both.
    atomic = False
    dependencies = [("shop", "0002_shipments")]

    operations = [
        migrations.AddField(
            "customer",
            "timezone",
            models.CharField(blank=True, db_default="", default="", max_length=64),
        ),
        migrations.AddField(
            "order", "pay_by", models.DateTimeField(blank=True, db_index=True, null=True)
        ),
    ]
