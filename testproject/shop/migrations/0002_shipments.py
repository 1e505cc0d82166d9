from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("shop", "0001_initial")]

    operations = [
        migrations.AddField(
            model_name="orderline",
            name="shipped_at",
            field=models.DateTimeField(blank=True, null=True),
        ),
    ]
