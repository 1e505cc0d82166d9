from django.db import migrations, models
from django.db.models import F, OuterRef, Subquery
from django.db.models.functions import Coalesce, NullIf

#: Jobs that a deploy can wait for: the newest, of each state in which jobs that failed end.
MOST = 20_000
STEP = 1_000


def carry_over(apps, schema_editor):
    """Say of the jobs that have failed for good how they did."""
    alias = schema_editor.connection.alias
    jobs = apps.get_model("backwave", "Job").objects.using(alias)
    outcomes = apps.get_model("backwave", "Outcome").objects.using(alias)
    groups = apps.get_model("backwave", "FailureGroup")
    last = outcomes.filter(job_id=OuterRef("pk"), run__isnull=False).order_by("-run")
    how = last.values_list(Coalesce(NullIf("fingerprint", models.Value("")), "kind"))[:1]
    found = {}
    for state in ("dead_lettered", "quarantined"):
        newest = jobs.filter(state=state).order_by("-terminal_at", "-pk")
        keys = list(newest.values_list("pk", flat=True)[:MOST])
        for start in range(0, len(keys), STEP):
            some = jobs.filter(pk__in=keys[start : start + STEP])
            some.update(fingerprint=Subquery(how), failed_at=F("terminal_at"))
            fields = some.values_list("wire_name", "fingerprint", "failed_at", "pk")
            for wire_name, fingerprint, *job in fields.exclude(fingerprint=None):
                found.setdefault((wire_name, fingerprint), []).append(job)
    for (wire_name, fingerprint), alike in found.items():
        (first_at, _), (last_at, job_id) = min(alike), max(alike)
        errors = outcomes.filter(job_id=job_id).order_by("-run")
        groups.objects.using(alias).create(
            wire_name=wire_name,
            fingerprint=fingerprint,
            first_at=first_at,
            last_at=last_at,
            error_class=errors.values_list("error_class", flat=True).first() or "",
        )


class Migration(migrations.Migration):
    """Jobs say how they failed last, and what they have in common is remembered."""

    dependencies = [("backwave", "0012_actions_on_many_jobs")]

    operations = [
        migrations.CreateModel(
            name="FailureGroup",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("wire_name", models.CharField(max_length=200, verbose_name="type")),
                ("fingerprint", models.CharField(max_length=32)),
                (
                    "error_class",
                    models.CharField(blank=True, default="", max_length=255, verbose_name="error"),
                ),
                ("first_at", models.DateTimeField(verbose_name="first seen")),
                ("last_at", models.DateTimeField(verbose_name="last seen")),
                ("back_at", models.DateTimeField(null=True, verbose_name="came back")),
                ("acknowledged_at", models.DateTimeField(null=True, verbose_name="acknowledged")),
                ("acknowledged_by", models.CharField(blank=True, default="", max_length=150)),
                ("note", models.TextField(blank=True, default="", verbose_name="note")),
            ],
            options={
                "verbose_name": "failure",
                "verbose_name_plural": "failures",
                "permissions": [("acknowledge_failuregroup", "Can acknowledge failures")],
                "default_permissions": ("view",),
                "indexes": [models.Index(fields=["last_at"], name="backwave_failure_last")],
                "constraints": [
                    models.UniqueConstraint(
                        fields=("wire_name", "fingerprint"), name="backwave_failure_cause"
                    )
                ],
            },
        ),
        migrations.AddField(
            model_name="job",
            name="failed_at",
            field=models.DateTimeField(null=True, verbose_name="failed"),
        ),
        migrations.AddField(
            model_name="job",
            name="fingerprint",
            field=models.CharField(max_length=32, null=True, verbose_name="fingerprint"),
        ),
        migrations.RunPython(carry_over, migrations.RunPython.noop),
    ]
