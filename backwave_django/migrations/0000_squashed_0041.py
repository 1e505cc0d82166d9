"""The tables of 0001 to 0041 in one step, for new databases.

The name begins with 0000 so that ``migrate backwave 0001`` stays unambiguous. The replaced files
stay: existing databases upgrade through them, and projects' migrations depend on their names.
"""

from importlib import import_module

import django.db.models.deletion
from django.conf import settings
from django.db import migrations, models

from backwave_django.migrations._mysql import drop_locks, fit
from backwave_django.migrations._tables import CreateModels

storage = import_module("backwave_django.migrations.0002_storage")
cheaper_checks = import_module("backwave_django.migrations.0024_cheaper_checks")
several_limits = import_module("backwave_django.migrations.0034_several_limits")

MODELS = [
    migrations.CreateModel(
        name="AttemptCount",
        fields=[
            ("id", models.BigAutoField(primary_key=True, serialize=False)),
            ("period", models.DateTimeField()),
            ("wire_name", models.CharField(max_length=200)),
            ("queue", models.CharField(max_length=100)),
            ("kind", models.CharField(max_length=16)),
            ("wait_step", models.SmallIntegerField()),
            ("run_step", models.SmallIntegerField()),
            ("number", models.BigIntegerField()),
            ("wait_seconds", models.FloatField()),
            ("run_seconds", models.FloatField()),
        ],
        options={
            "default_permissions": (),
            "constraints": [
                models.UniqueConstraint(
                    fields=("period", "wire_name", "queue", "kind", "wait_step", "run_step"),
                    name="backwave_attempt_count_key",
                )
            ],
        },
    ),
    migrations.CreateModel(
        name="Bucket",
        fields=[
            ("key", models.CharField(max_length=200, primary_key=True, serialize=False)),
            ("full_at", models.DateTimeField()),
            ("rate", models.CharField(max_length=40, null=True)),
            ("taken_at", models.DateTimeField(null=True)),
            ("queue", models.CharField(max_length=100, null=True)),
            ("starts", models.TextField(null=True)),
        ],
        options={
            "default_permissions": (),
        },
    ),
    migrations.CreateModel(
        name="CeleryChord",
        fields=[
            ("name", models.CharField(max_length=255, primary_key=True, serialize=False)),
            ("size", models.IntegerField(null=True)),
            ("added", models.IntegerField(default=0)),
            ("ended", models.IntegerField(default=0)),
            ("is_done", models.BooleanField(default=False)),
            ("expires_at", models.DateTimeField(null=True)),
        ],
        options={
            "default_permissions": (),
            "indexes": [models.Index(fields=["expires_at"], name="backwave_celery_chord_expires")],
        },
    ),
    migrations.CreateModel(
        name="CeleryPart",
        fields=[
            ("id", models.BigAutoField(primary_key=True, serialize=False)),
            ("task", models.CharField(max_length=255)),
            ("position", models.IntegerField(null=True)),
            ("value", models.BinaryField()),
            ("has_failed", models.BooleanField()),
            (
                "chord",
                models.ForeignKey(
                    db_constraint=False,
                    db_index=False,
                    on_delete=django.db.models.deletion.DO_NOTHING,
                    to="backwave.celerychord",
                ),
            ),
        ],
        options={
            "default_permissions": (),
            "constraints": [
                models.UniqueConstraint(fields=("chord", "task"), name="backwave_celery_part_task")
            ],
        },
    ),
    migrations.CreateModel(
        name="CeleryValue",
        fields=[
            ("name", models.CharField(max_length=255, primary_key=True, serialize=False)),
            ("value", models.BinaryField()),
            ("is_final", models.BooleanField()),
            ("expires_at", models.DateTimeField(null=True)),
        ],
        options={
            "default_permissions": (),
            "indexes": [models.Index(fields=["expires_at"], name="backwave_celery_value_expires")],
        },
    ),
    migrations.CreateModel(
        name="Job",
        fields=[
            ("id", models.UUIDField(editable=False, primary_key=True, serialize=False)),
            ("wire_name", models.CharField(max_length=200, verbose_name="type")),
            ("queue", models.CharField(max_length=100, verbose_name="queue")),
            (
                "state",
                models.CharField(
                    choices=[
                        ("scheduled", "scheduled"),
                        ("awaiting", "waiting for parents"),
                        ("leased", "running"),
                        ("succeeded", "succeeded"),
                        ("dead_lettered", "dead-lettered"),
                        ("quarantined", "quarantined"),
                        ("expired", "deadline passed"),
                        ("cancelled", "cancelled"),
                    ],
                    max_length=16,
                    verbose_name="state",
                ),
            ),
            ("priority", models.SmallIntegerField(default=0, verbose_name="priority (stored)")),
            ("due_at", models.DateTimeField(verbose_name="due")),
            ("deadline", models.DateTimeField(null=True, verbose_name="deadline")),
            (
                "run",
                models.IntegerField(
                    default=0, help_text="How often it was claimed.", verbose_name="runs"
                ),
            ),
            ("spent", models.IntegerField(default=0, verbose_name="attempts spent")),
            (
                "max_attempts",
                models.IntegerField(
                    help_text="As of the last claim.", null=True, verbose_name="attempts allowed"
                ),
            ),
            ("payload", models.TextField(verbose_name="payload")),
            ("payload_version", models.IntegerField(default=1, verbose_name="payload version")),
            ("output", models.TextField(null=True, verbose_name="output")),
            ("tags", models.JSONField(default=dict, verbose_name="tags")),
            ("unique_key", models.CharField(max_length=255, null=True, verbose_name="unique key")),
            ("unique_live", models.CharField(max_length=255, null=True)),
            ("limit_key", models.CharField(max_length=200, null=True, verbose_name="limit key")),
            ("unroutable_since", models.DateTimeField(null=True, verbose_name="unroutable since")),
            ("cause", models.CharField(max_length=16, null=True, verbose_name="cause")),
            ("pending_parents", models.IntegerField(default=0, verbose_name="parents waited for")),
            ("schedule", models.CharField(max_length=200, null=True, verbose_name="schedule")),
            ("scheduled_for", models.DateTimeField(null=True, verbose_name="nominal time")),
            ("workflow", models.UUIDField(null=True, verbose_name="workflow")),
            ("trace", models.CharField(max_length=255, null=True, verbose_name="trace")),
            ("created_at", models.DateTimeField(verbose_name="enqueued")),
            ("terminal_at", models.DateTimeField(null=True, verbose_name="ended")),
            (
                "own_retry",
                models.CharField(
                    max_length=120, null=True, verbose_name="retry policy of this job"
                ),
            ),
            ("own_attempts", models.IntegerField(null=True, verbose_name="attempts of this job")),
            (
                "own_timeout_seconds",
                models.FloatField(null=True, verbose_name="timeout of this job in seconds"),
            ),
            ("failed_at", models.DateTimeField(null=True, verbose_name="failed")),
            ("fingerprint", models.CharField(max_length=32, null=True, verbose_name="fingerprint")),
            (
                "lost",
                models.SmallIntegerField(
                    db_default=0, default=0, verbose_name="lost with its process"
                ),
            ),
            (
                "crashed",
                models.SmallIntegerField(
                    db_default=0, default=0, verbose_name="crashed its own process"
                ),
            ),
            (
                "at_most_once",
                models.BooleanField(
                    db_default=False,
                    default=False,
                    help_text="As of the last claim.",
                    verbose_name="at most once",
                ),
            ),
            (
                "share",
                models.CharField(db_default="", default="", max_length=200, verbose_name="share"),
            ),
            ("about", models.CharField(max_length=255, null=True, verbose_name="about")),
            ("progress", models.TextField(null=True, verbose_name="progress")),
            ("if_duplicate", models.CharField(max_length=24, null=True)),
            ("key_has_succeeded", models.BooleanField(null=True)),
            ("kept_until", models.DateTimeField(null=True)),
        ],
        options={
            "verbose_name": "job",
            "verbose_name_plural": "jobs",
            "permissions": [
                ("view_job_sensitive", "Can view sensitive job data"),
                ("requeue_job", "Can requeue jobs"),
                ("cancel_job", "Can cancel jobs"),
                ("run_job_now", "Can run jobs now"),
                ("move_job", "Can change the queue and priority of jobs"),
                ("delete_job", "Can delete jobs"),
                ("send_job_event", "Can send events to jobs"),
                ("end_job_wait", "Can end the waits of jobs"),
            ],
            "default_permissions": ("view",),
            "indexes": [
                models.Index(
                    condition=models.Q(("limit_key__isnull", True), ("state", "scheduled")),
                    fields=["queue", "priority", "due_at", "id"],
                    name="backwave_job_claim",
                ),
                models.Index(
                    condition=models.Q(("limit_key__isnull", False), ("state", "scheduled")),
                    fields=["queue", "limit_key", "priority", "due_at", "id"],
                    name="backwave_job_claim_keyed",
                ),
                models.Index(
                    condition=models.Q(("deadline__isnull", False), ("state", "scheduled")),
                    fields=["deadline"],
                    name="backwave_job_deadline",
                ),
                models.Index(
                    condition=models.Q(("state", "leased")),
                    fields=["id"],
                    name="backwave_job_leased",
                ),
                models.Index(
                    condition=models.Q(
                        (
                            "state__in",
                            ["succeeded", "dead_lettered", "quarantined", "expired", "cancelled"],
                        )
                    ),
                    fields=["state", "terminal_at", "id"],
                    name="backwave_job_terminal",
                ),
                models.Index(
                    condition=models.Q(("workflow__isnull", False)),
                    fields=["workflow"],
                    name="backwave_job_workflow",
                ),
                models.Index(fields=["wire_name", "id"], name="backwave_job_type"),
                models.Index(
                    condition=models.Q(
                        ("schedule__isnull", False),
                        ("state__in", ["scheduled", "awaiting", "leased"]),
                    ),
                    fields=["schedule"],
                    name="backwave_job_schedule_live",
                ),
                models.Index(
                    condition=models.Q(("unique_key__isnull", False)),
                    fields=["unique_key", "id"],
                    name="backwave_job_unique_last",
                ),
                models.Index(
                    condition=models.Q(
                        (
                            "state__in",
                            ["succeeded", "dead_lettered", "quarantined", "expired", "cancelled"],
                        )
                    ),
                    fields=["state", "queue", "terminal_at", "id"],
                    name="backwave_job_retention",
                ),
                models.Index(
                    condition=models.Q(
                        ("fingerprint__isnull", False),
                        (
                            "state__in",
                            ["scheduled", "awaiting", "leased", "dead_lettered", "quarantined"],
                        ),
                    ),
                    fields=["wire_name", "fingerprint", "failed_at", "state"],
                    name="backwave_job_failing",
                ),
                models.Index(
                    condition=models.Q(("limit_key__isnull", False), ("state", "scheduled")),
                    fields=["queue", "share", "limit_key", "priority", "due_at", "id"],
                    name="backwave_job_claim_shares",
                ),
                models.Index(
                    condition=models.Q(("about__isnull", False)),
                    fields=["about", "terminal_at", "id"],
                    name="backwave_job_about",
                ),
                models.Index(
                    condition=models.Q(("state", "scheduled"), ("unroutable_since__isnull", False)),
                    fields=["queue", "due_at"],
                    name="backwave_job_unroutable",
                ),
                models.Index(
                    condition=models.Q(
                        ("limit_key__isnull", False), ("run__gte", 0), ("state", "scheduled")
                    ),
                    fields=["state", "queue", "priority", "due_at", "id", "share", "limit_key"],
                    name="backwave_job_claim_due",
                ),
            ],
            "constraints": [
                models.CheckConstraint(
                    condition=models.Q(
                        (
                            "state__in",
                            [
                                "scheduled",
                                "awaiting",
                                "leased",
                                "succeeded",
                                "dead_lettered",
                                "quarantined",
                                "expired",
                                "cancelled",
                            ],
                        )
                    ),
                    name="backwave_job_state",
                ),
                models.CheckConstraint(
                    condition=models.Q(
                        models.Q(
                            ("cause__isnull", False),
                            (
                                "state__in",
                                [
                                    "succeeded",
                                    "dead_lettered",
                                    "quarantined",
                                    "expired",
                                    "cancelled",
                                ],
                            ),
                            ("terminal_at__isnull", False),
                        ),
                        models.Q(
                            models.Q(
                                (
                                    "state__in",
                                    [
                                        "succeeded",
                                        "dead_lettered",
                                        "quarantined",
                                        "expired",
                                        "cancelled",
                                    ],
                                ),
                                _negated=True,
                            ),
                            ("cause__isnull", True),
                            ("terminal_at__isnull", True),
                        ),
                        _connector="OR",
                    ),
                    name="backwave_job_terminal",
                ),
                models.CheckConstraint(
                    condition=models.Q(
                        ("pending_parents__gte", 0), ("run__gte", 0), ("spent__gte", 0)
                    ),
                    name="backwave_job_counters",
                ),
                models.CheckConstraint(
                    condition=models.Q(
                        ("unique_live__isnull", True),
                        ("unique_live", models.F("unique_key")),
                        _connector="OR",
                    ),
                    name="backwave_job_unique_live",
                ),
                models.UniqueConstraint(
                    condition=models.Q(("unique_live__isnull", False)),
                    fields=("unique_live",),
                    name="backwave_job_live_key",
                ),
                models.UniqueConstraint(
                    condition=models.Q(("schedule__isnull", False)),
                    fields=("schedule", "scheduled_for"),
                    name="backwave_job_one_tick",
                ),
            ],
        },
    ),
    migrations.CreateModel(
        name="Checkpoint",
        fields=[
            ("id", models.BigAutoField(primary_key=True, serialize=False)),
            ("name", models.CharField(max_length=200)),
            ("value", models.TextField()),
            ("version", models.IntegerField()),
            ("run", models.IntegerField()),
            ("saves", models.IntegerField()),
            ("saved_at", models.DateTimeField()),
            (
                "job",
                models.ForeignKey(
                    db_constraint=False,
                    db_index=False,
                    on_delete=django.db.models.deletion.DO_NOTHING,
                    to="backwave.job",
                ),
            ),
        ],
        options={
            "verbose_name": "checkpoint",
            "verbose_name_plural": "checkpoints",
            "default_permissions": (),
            "constraints": [
                models.UniqueConstraint(fields=("job", "name"), name="backwave_checkpoint_name")
            ],
            "indexes": [models.Index(fields=["name"], name="backwave_checkpoint_by_name")],
        },
    ),
    migrations.CreateModel(
        name="Dependency",
        fields=[
            ("id", models.BigAutoField(primary_key=True, serialize=False)),
            (
                "mode",
                models.CharField(
                    choices=[("on_success", "on success"), ("on_any", "on any end")], max_length=16
                ),
            ),
            ("settled", models.BooleanField(default=False)),
            (
                "child",
                models.ForeignKey(
                    db_constraint=False,
                    db_index=False,
                    on_delete=django.db.models.deletion.CASCADE,
                    related_name="parent_edges",
                    to="backwave.job",
                ),
            ),
            (
                "parent",
                models.ForeignKey(
                    db_constraint=False,
                    db_index=False,
                    on_delete=django.db.models.deletion.DO_NOTHING,
                    related_name="child_edges",
                    to="backwave.job",
                ),
            ),
            ("kind", models.CharField(max_length=16, null=True)),
        ],
        options={
            "verbose_name": "dependency",
            "verbose_name_plural": "dependencies",
            "default_permissions": ("view",),
            "indexes": [
                models.Index(fields=["child"], name="backwave_dependency_child"),
                models.Index(
                    condition=models.Q(("settled", False)),
                    fields=["parent", "child"],
                    name="backwave_dependency_open",
                ),
            ],
            "constraints": [
                models.UniqueConstraint(fields=("parent", "child"), name="backwave_dependency_edge")
            ],
        },
    ),
    migrations.CreateModel(
        name="Environment",
        fields=[
            ("name", models.CharField(max_length=100, primary_key=True, serialize=False)),
        ],
        options={
            "default_permissions": (),
        },
    ),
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
    migrations.CreateModel(
        name="FormerPump",
        fields=[
            ("id", models.UUIDField(editable=False, primary_key=True, serialize=False)),
            ("group", models.CharField(max_length=100)),
            ("hostname", models.CharField(max_length=255)),
            ("pid", models.IntegerField()),
            ("seen_at", models.DateTimeField()),
        ],
        options={
            "default_permissions": (),
            "indexes": [models.Index(fields=["seen_at"], name="backwave_former_pump_seen")],
        },
    ),
    migrations.CreateModel(
        name="Hold",
        fields=[
            ("key", models.CharField(max_length=200, primary_key=True, serialize=False)),
            ("until", models.DateTimeField()),
            ("job_id", models.UUIDField()),
        ],
        options={
            "default_permissions": (),
            "indexes": [models.Index(fields=["until"], name="backwave_hold_until")],
        },
    ),
    migrations.CreateModel(
        name="JobType",
        fields=[],
        options={
            "verbose_name": "job type",
            "verbose_name_plural": "job types",
            "permissions": [
                ("run_jobtype", "Can run jobs of a type"),
                ("pause_jobtype", "Can pause and resume job types"),
            ],
            "proxy": True,
            "default_permissions": ("view",),
        },
        bases=("backwave.attemptcount",),
    ),
    migrations.CreateModel(
        name="JobTypePause",
        fields=[
            ("name", models.CharField(max_length=200, primary_key=True, serialize=False)),
            ("paused_at", models.DateTimeField()),
            ("paused_until", models.DateTimeField(null=True)),
            ("paused_by", models.CharField(max_length=150)),
            ("pause_reason", models.TextField()),
            ("is_finished", models.BooleanField()),
        ],
        options={
            "default_permissions": (),
            "indexes": [models.Index(fields=["is_finished"], name="backwave_pause_unfinished")],
        },
    ),
    migrations.CreateModel(
        name="Lease",
        fields=[
            ("id", models.UUIDField(editable=False, primary_key=True, serialize=False)),
            ("queue", models.CharField(max_length=100)),
            ("limit_key", models.CharField(max_length=200, null=True)),
            ("pump_id", models.UUIDField(verbose_name="pump")),
            ("run", models.IntegerField()),
            ("acquired_at", models.DateTimeField(verbose_name="acquired")),
            ("expires_at", models.DateTimeField(verbose_name="expires")),
            (
                "cancel_requested",
                models.BooleanField(default=False, verbose_name="cancellation requested"),
            ),
            ("retry", models.CharField(max_length=120)),
            ("progress_done", models.BigIntegerField(null=True)),
            ("progress_total", models.BigIntegerField(null=True)),
            ("progress_message", models.CharField(max_length=200, null=True)),
            (
                "job",
                models.OneToOneField(
                    db_constraint=False,
                    on_delete=django.db.models.deletion.CASCADE,
                    related_name="lease",
                    to="backwave.job",
                ),
            ),
            ("log", models.TextField(null=True)),
            ("active_at", models.DateTimeField(null=True)),
        ],
        options={
            "verbose_name": "lease",
            "verbose_name_plural": "leases",
            "default_permissions": ("view",),
            "indexes": [
                models.Index(fields=["queue"], name="backwave_lease_queue"),
                models.Index(
                    condition=models.Q(("limit_key__isnull", False)),
                    fields=["limit_key"],
                    name="backwave_lease_limit_key",
                ),
                models.Index(fields=["expires_at"], name="backwave_lease_expires"),
                models.Index(fields=["pump_id"], name="backwave_lease_pump"),
            ],
        },
    ),
    migrations.CreateModel(
        name="Limit",
        fields=[
            (
                "key",
                models.CharField(
                    max_length=200, primary_key=True, serialize=False, verbose_name="key"
                ),
            ),
            ("limit", models.IntegerField(null=True, verbose_name="limit")),
            (
                "source",
                models.CharField(
                    choices=[("operator", "operator"), ("pattern", "operator, for a pattern")],
                    max_length=16,
                    verbose_name="set by",
                ),
            ),
            ("rate", models.CharField(max_length=40, null=True, verbose_name="rate")),
            ("rate_full_at", models.DateTimeField(null=True)),
        ],
        options={
            "verbose_name": "limit",
            "verbose_name_plural": "limits",
            "default_permissions": ("view",),
            "constraints": [
                models.CheckConstraint(
                    condition=models.Q(("limit__gte", 0)), name="backwave_limit_positive"
                )
            ],
            "indexes": [
                models.Index(
                    condition=models.Q(("source", "pattern")),
                    fields=["key"],
                    name="backwave_limit_pattern",
                )
            ],
            "permissions": [("set_limit", "Can change limits of keys")],
        },
    ),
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
    migrations.CreateModel(
        name="OperatorAction",
        fields=[
            ("id", models.BigAutoField(primary_key=True, serialize=False)),
            ("at", models.DateTimeField(verbose_name="when")),
            ("actor_name", models.CharField(max_length=150, verbose_name="who")),
            ("source", models.CharField(max_length=16, verbose_name="from")),
            ("action", models.CharField(max_length=32, verbose_name="action")),
            ("target_kind", models.CharField(max_length=16)),
            ("target", models.CharField(max_length=200, verbose_name="target")),
            ("reason", models.TextField(blank=True, default="", verbose_name="reason")),
            ("before", models.JSONField(default=dict)),
            ("after", models.JSONField(default=dict)),
            ("result", models.CharField(max_length=16, verbose_name="result")),
            (
                "actor",
                models.ForeignKey(
                    db_constraint=False,
                    null=True,
                    on_delete=django.db.models.deletion.DO_NOTHING,
                    related_name="+",
                    to=settings.AUTH_USER_MODEL,
                    verbose_name="user",
                ),
            ),
            (
                "part_of",
                models.ForeignKey(
                    db_constraint=False,
                    db_index=False,
                    null=True,
                    on_delete=django.db.models.deletion.DO_NOTHING,
                    related_name="parts",
                    to="backwave.operatoraction",
                ),
            ),
        ],
        options={
            "verbose_name": "operator action",
            "verbose_name_plural": "operator log",
            "default_permissions": ("view",),
            "indexes": [
                models.Index(fields=["target_kind", "target", "id"], name="backwave_action_target"),
                models.Index(fields=["at"], name="backwave_action_at"),
                models.Index(
                    condition=models.Q(("part_of__isnull", True)),
                    fields=["id"],
                    name="backwave_action_whole",
                ),
                models.Index(
                    condition=models.Q(("part_of__isnull", False)),
                    fields=["part_of", "id"],
                    name="backwave_action_parts",
                ),
            ],
        },
    ),
    migrations.CreateModel(
        name="Outcome",
        fields=[
            ("id", models.BigAutoField(primary_key=True, serialize=False)),
            ("run", models.IntegerField(null=True)),
            ("attempt", models.IntegerField()),
            ("kind", models.CharField(max_length=16, verbose_name="what happened")),
            ("state", models.CharField(max_length=16, verbose_name="state after")),
            ("cause", models.CharField(max_length=16, null=True)),
            ("pump_id", models.UUIDField(null=True, verbose_name="pump")),
            ("started_at", models.DateTimeField(null=True)),
            ("finished_at", models.DateTimeField()),
            ("error_class", models.CharField(max_length=255, null=True)),
            ("message", models.TextField(null=True)),
            ("traceback", models.TextField(null=True)),
            ("fingerprint", models.CharField(max_length=32, null=True)),
            ("log", models.TextField(null=True)),
            ("next_due_at", models.DateTimeField(null=True)),
            (
                "job",
                models.ForeignKey(
                    db_constraint=False,
                    db_index=False,
                    on_delete=django.db.models.deletion.CASCADE,
                    related_name="outcomes",
                    to="backwave.job",
                ),
            ),
        ],
        options={
            "verbose_name": "outcome",
            "verbose_name_plural": "outcomes",
            "default_permissions": ("view",),
            "constraints": [
                models.UniqueConstraint(fields=("job", "run"), name="backwave_outcome_run")
            ],
        },
    ),
    migrations.CreateModel(
        name="ParkedJob",
        fields=[
            ("id", models.UUIDField(primary_key=True, serialize=False)),
            ("pause", models.CharField(max_length=200)),
            ("priority", models.SmallIntegerField()),
            ("due_at", models.DateTimeField()),
            ("parked_until", models.DateTimeField()),
        ],
        options={
            "default_permissions": (),
            "indexes": [
                models.Index(fields=["pause", "priority", "due_at"], name="backwave_parked_order")
            ],
        },
    ),
    migrations.CreateModel(
        name="Pump",
        fields=[
            ("id", models.UUIDField(editable=False, primary_key=True, serialize=False)),
            ("group", models.CharField(max_length=100, verbose_name="group")),
            ("node", models.CharField(max_length=200, verbose_name="node")),
            ("hostname", models.CharField(max_length=255)),
            ("pid", models.IntegerField(verbose_name="process")),
            ("boot_id", models.CharField(max_length=64)),
            ("pid_namespace", models.CharField(max_length=64)),
            ("version", models.CharField(max_length=64, verbose_name="version")),
            ("queues", models.JSONField(default=list, verbose_name="queues")),
            ("wire_names", models.JSONField(default=dict, verbose_name="job types")),
            ("pool_size", models.IntegerField(verbose_name="slots")),
            ("lease_seconds", models.FloatField()),
            ("health", models.CharField(max_length=16, verbose_name="health")),
            ("problem", models.TextField(blank=True, default="", verbose_name="problem")),
            ("executing", models.IntegerField(default=0, verbose_name="executing")),
            ("abandoned", models.IntegerField(default=0, verbose_name="abandoned")),
            ("succeeded", models.BigIntegerField(default=0)),
            ("failed", models.BigIntegerField(default=0)),
            ("memory_bytes", models.BigIntegerField(default=0)),
            ("drain_requested", models.BooleanField(default=False)),
            ("started_at", models.DateTimeField(verbose_name="started")),
            ("seen_at", models.DateTimeField(verbose_name="last heartbeat")),
            ("stopped_at", models.DateTimeField(null=True, verbose_name="stopped")),
            ("settings", models.JSONField(null=True, verbose_name="settings")),
            ("call_rate", models.FloatField(db_default=0, default=0)),
            ("call_share", models.FloatField(db_default=0, default=0)),
            ("hint_rate", models.FloatField(db_default=0, default=0)),
            ("server", models.TextField(null=True)),
            ("server_since", models.DateTimeField(null=True)),
            ("enforces_strict_rates", models.BooleanField(db_default=False, default=False)),
        ],
        options={
            "verbose_name": "pump",
            "verbose_name_plural": "pumps",
            "permissions": [("drain_pump", "Can drain pumps")],
            "default_permissions": ("view",),
            "indexes": [models.Index(fields=["seen_at"], name="backwave_pump_seen")],
        },
    ),
    migrations.CreateModel(
        name="Queue",
        fields=[
            (
                "name",
                models.CharField(
                    max_length=100, primary_key=True, serialize=False, verbose_name="name"
                ),
            ),
            ("paused", models.BooleanField(default=False, verbose_name="paused")),
            ("paused_at", models.DateTimeField(null=True)),
            ("paused_until", models.DateTimeField(null=True, verbose_name="paused until")),
            ("paused_by", models.CharField(max_length=150, null=True, verbose_name="paused by")),
            ("pause_reason", models.TextField(null=True, verbose_name="reason")),
            ("window", models.CharField(max_length=500, null=True, verbose_name="window")),
            ("limit", models.IntegerField(null=True, verbose_name="limit")),
            ("rate", models.CharField(max_length=40, null=True, verbose_name="rate")),
            ("rate_full_at", models.DateTimeField(null=True)),
            ("window_default", models.CharField(max_length=500, null=True)),
            ("limit_default", models.IntegerField(null=True)),
            ("rate_default", models.CharField(max_length=40, null=True)),
        ],
        options={
            "verbose_name": "queue",
            "verbose_name_plural": "queues",
            "permissions": [
                ("pause_queue", "Can pause and resume queues"),
                ("change_queue_limit", "Can change queue limits"),
            ],
            "default_permissions": ("view",),
            "constraints": [
                models.CheckConstraint(
                    condition=models.Q(("limit__isnull", True), ("limit__gte", 0), _connector="OR"),
                    name="backwave_queue_limit",
                ),
                models.CheckConstraint(
                    condition=models.Q(
                        ("limit_default__isnull", True), ("limit_default__gte", 0), _connector="OR"
                    ),
                    name="backwave_queue_limit_default",
                ),
            ],
        },
    ),
    migrations.CreateModel(
        name="Reservation",
        fields=[
            ("key", models.CharField(max_length=200, primary_key=True, serialize=False)),
            ("until", models.DateTimeField()),
            ("limit_key", models.CharField(max_length=200, null=True)),
            ("queue", models.CharField(max_length=100, null=True)),
            ("share", models.CharField(max_length=200, null=True)),
            ("priority", models.SmallIntegerField(null=True)),
            ("since", models.DateTimeField(null=True)),
            ("used_at", models.DateTimeField(null=True)),
        ],
        options={
            "default_permissions": (),
            "indexes": [models.Index(fields=["until"], name="backwave_reservation_until")],
        },
    ),
    migrations.CreateModel(
        name="Schedule",
        fields=[
            (
                "name",
                models.CharField(
                    max_length=200, primary_key=True, serialize=False, verbose_name="name"
                ),
            ),
            ("cron", models.CharField(max_length=200, null=True, verbose_name="cron expression")),
            ("every_seconds", models.FloatField(null=True, verbose_name="interval in seconds")),
            ("timezone", models.CharField(default="UTC", max_length=64, verbose_name="time zone")),
            ("wire_name", models.CharField(max_length=200, verbose_name="type")),
            ("queue", models.CharField(max_length=100, verbose_name="queue")),
            ("priority", models.SmallIntegerField(default=0)),
            ("payload", models.TextField(verbose_name="payload")),
            ("payload_version", models.IntegerField(default=1)),
            (
                "catch_up",
                models.CharField(
                    choices=[("skip", "skip them"), ("coalesce", "make up for them with one job")],
                    default="skip",
                    max_length=16,
                    verbose_name="missed ticks",
                ),
            ),
            ("no_overlap", models.BooleanField(default=False, verbose_name="no overlap")),
            ("enabled", models.BooleanField(default=True, verbose_name="enabled")),
            ("owner", models.CharField(max_length=100, null=True)),
            ("retired_at", models.DateTimeField(null=True)),
            ("cursor", models.DateTimeField(null=True)),
            ("next_at", models.DateTimeField(null=True, verbose_name="next tick")),
            ("skipped", models.IntegerField(default=0, verbose_name="skipped ticks")),
            ("last_skipped_at", models.DateTimeField(null=True)),
            ("problem", models.TextField(blank=True, default="", verbose_name="problem")),
            ("created_at", models.DateTimeField()),
            ("last_skip_reason", models.CharField(max_length=16, null=True)),
            (
                "limit_key",
                models.CharField(blank=True, max_length=200, null=True, verbose_name="limit key"),
            ),
            ("tags", models.JSONField(blank=True, null=True, verbose_name="tags")),
            (
                "share",
                models.CharField(
                    blank=True, db_default="", default="", max_length=200, verbose_name="share"
                ),
            ),
            ("about", models.CharField(max_length=255, null=True, verbose_name="about")),
            ("release", models.BigIntegerField(null=True)),
            ("missed_at", models.DateTimeField(null=True)),
            ("shape", models.CharField(blank=True, db_default="", default="", max_length=16)),
        ],
        options={
            "verbose_name": "schedule",
            "verbose_name_plural": "schedules",
            "permissions": [
                ("pause_schedule", "Can pause and resume schedules"),
                ("trigger_schedule", "Can run schedules now"),
            ],
            "default_permissions": ("view", "add", "change", "delete"),
            "indexes": [
                models.Index(
                    condition=models.Q(("enabled", True)),
                    fields=["next_at"],
                    name="backwave_schedule_next",
                ),
                models.Index(fields=["enabled", "next_at", "name"], name="backwave_schedule_due"),
                models.Index(fields=["shape", "name"], name="backwave_schedule_shape"),
                models.Index(fields=["owner"], name="backwave_schedule_owner"),
                models.Index(fields=["missed_at"], name="backwave_schedule_missed"),
            ],
            "constraints": [
                models.CheckConstraint(
                    condition=models.Q(
                        models.Q(("cron__isnull", False), ("every_seconds__isnull", True)),
                        models.Q(("cron__isnull", True), ("every_seconds__gt", 0)),
                        _connector="OR",
                    ),
                    name="backwave_schedule_rule",
                )
            ],
        },
    ),
    migrations.CreateModel(
        name="SettleQueue",
        fields=[
            ("id", models.BigAutoField(primary_key=True, serialize=False)),
            ("parent_id", models.UUIDField()),
        ],
        options={
            "default_permissions": (),
            "indexes": [models.Index(fields=["parent_id"], name="backwave_settle_parent")],
        },
    ),
    migrations.CreateModel(
        name="Workflow",
        fields=[
            ("id", models.UUIDField(editable=False, primary_key=True, serialize=False)),
            ("name", models.CharField(max_length=200, verbose_name="name")),
            ("created_at", models.DateTimeField(verbose_name="created")),
            ("size", models.IntegerField(null=True, verbose_name="jobs")),
            ("steps", models.JSONField(null=True)),
        ],
        options={
            "verbose_name": "workflow",
            "verbose_name_plural": "workflows",
            "default_permissions": ("view",),
            "permissions": [
                ("cancel_workflow", "Can cancel workflows"),
                ("retry_workflow", "Can retry workflows in place"),
                ("restart_workflow", "Can restart workflows"),
            ],
        },
    ),
]
# Pumps of old releases use these, and migrating backwards expects them. So the database keeps them.
UNUSED = [
    migrations.RemoveField(model_name="limit", name="rate_full_at"),
    migrations.RemoveConstraint(model_name="queue", name="backwave_queue_limit"),
    migrations.RemoveConstraint(model_name="queue", name="backwave_queue_limit_default"),
    migrations.RemoveField(model_name="queue", name="limit"),
    migrations.RemoveField(model_name="queue", name="rate"),
    migrations.RemoveField(model_name="queue", name="rate_full_at"),
    migrations.RemoveField(model_name="queue", name="window_default"),
    migrations.RemoveField(model_name="queue", name="limit_default"),
    migrations.RemoveField(model_name="queue", name="rate_default"),
]


def finish_tables(apps, editor):
    """Do what the replaced migrations do in Python, as far as an empty database needs it."""
    storage.set_parameters(apps, editor)
    cheaper_checks.shorten_checks(apps, editor)
    fit(apps, editor)
    several_limits.stop_old_pumps(apps, editor)


class Migration(migrations.Migration):
    initial = True
    replaces = [
        ("backwave", "0001_initial"),
        ("backwave", "0002_storage"),
        ("backwave", "0003_schedules"),
        ("backwave", "0004_workflows"),
        ("backwave", "0005_fewer_index_entries"),
        ("backwave", "0006_limits_over_time"),
        ("backwave", "0007_queue_defaults"),
        ("backwave", "0008_schedules_without_releases"),
        ("backwave", "0009_own_policies"),
        ("backwave", "0010_settings"),
        ("backwave", "0011_one_kind_of_limit"),
        ("backwave", "0012_actions_on_many_jobs"),
        ("backwave", "0013_failures"),
        ("backwave", "0014_attempt_counts"),
        ("backwave", "0015_deleting_jobs"),
        ("backwave", "0016_deaths_of_processes"),
        ("backwave", "0017_checkpoints"),
        ("backwave", "0018_last_of_a_unique_key"),
        ("backwave", "0019_shares"),
        ("backwave", "0020_about_and_job_types"),
        ("backwave", "0021_load_of_pumps"),
        ("backwave", "0022_last_lines_and_former_pumps"),
        ("backwave", "0023_indexes_of_jobs"),
        ("backwave", "0024_cheaper_checks"),
        ("backwave", "0025_final_progress"),
        ("backwave", "0026_index_of_unroutable_jobs"),
        ("backwave", "0027_release_of_schedules"),
        ("backwave", "0028_celery"),
        ("backwave", "0029_lines_and_waits"),
        ("backwave", "0030_notices"),
        ("backwave", "0031_mysql"),
        ("backwave", "0032_activity_of_leases"),
        ("backwave", "0033_steps"),
        ("backwave", "0034_several_limits"),
        ("backwave", "0035_saved_schedules"),
        ("backwave", "0036_recovery"),
        ("backwave", "0037_servers"),
        ("backwave", "0038_strict_rates"),
        ("backwave", "0039_index_of_keyed_jobs"),
        ("backwave", "0040_environment"),
        ("backwave", "0041_paused_job_types"),
    ]
    dependencies = [migrations.swappable_dependency(settings.AUTH_USER_MODEL)]

    operations = [
        CreateModels(MODELS),
        migrations.RunPython(finish_tables, drop_locks, atomic=False, hints={"model_name": "job"}),
        migrations.SeparateDatabaseAndState(state_operations=UNUSED),
    ]
