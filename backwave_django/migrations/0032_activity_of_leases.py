from django.db import migrations, models


class Migration(migrations.Migration):
    """When a running job last reported progress or logged a line."""

    dependencies = [
        ("backwave", "0031_mysql"),
    ]

    operations = [
        migrations.AddField(
            model_name="lease",
            name="active_at",
            field=models.DateTimeField(null=True),
        ),
    ]
