"""Keeps PostgreSQL from looking jobs up by ID in the index of job types.

That index has the ID as its second column. While the table is nearly empty, reading all of it looks
as cheap as a lookup by primary key, and a pump keeps its plan while the table fills. With a
condition, the index serves only statements that name a job type, although it still has all jobs.

The other databases keep the plain index, because our statements tell them which one to use.
"""

from django.db import migrations, models

from backwave_django.migrations._indexes import replace_index_online


def add_condition(apps, editor):
    if editor.connection.vendor == "postgresql":
        index = models.Index(
            fields=["wire_name", "id"],
            condition=models.Q(wire_name__isnull=False),
            name="backwave_job_type",
        )
        replace_index_online(editor, apps.get_model("backwave", "Job"), index)


class Migration(migrations.Migration):
    atomic = False
    dependencies = [("backwave", "0048_blamed_interruptions")]

    operations = [
        migrations.RunPython(add_condition, migrations.RunPython.noop, hints={"model_name": "job"})
    ]
