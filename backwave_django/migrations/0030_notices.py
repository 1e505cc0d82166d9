from django.db import migrations, models


class Migration(migrations.Migration):
    """The problems that people were told about."""

    dependencies = [
        ("backwave", "0029_lines_and_waits"),
    ]

    operations = [
        migrations.CreateModel(
            name="Notice",
            fields=[
                ("cause", models.CharField(max_length=64, primary_key=True, serialize=False)),
                ("seen_at", models.DateTimeField()),
                ("reported_at", models.DateTimeField(null=True)),
                ("next_check_at", models.DateTimeField(null=True)),
            ],
            options={
                "default_permissions": (),
            },
        ),
    ]
