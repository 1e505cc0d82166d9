from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [
        ("backwave", "0024_cheaper_checks"),
    ]

    operations = [
        migrations.AddField(
            model_name="job",
            name="progress",
            field=models.TextField(null=True, verbose_name="progress"),
        ),
    ]
