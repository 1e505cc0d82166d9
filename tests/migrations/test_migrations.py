"""Rows of the release before are carried over, and back."""

from collections.abc import Iterator
from contextlib import closing
from datetime import timedelta
from typing import Any

import pytest
from django.apps.registry import Apps
from django.db import OperationalError, connection, transaction
from django.db.migrations.executor import MigrationExecutor
from django.utils import timezone

from backwave_django import JobHandle
from backwave_django.models import Bucket, Job, Limit, Queue
from backwave_django.monitor import find_unrunnable_work
from tests.support.factories import (
    T0,
    DependencyFactory,
    JobFactory,
    LeaseFactory,
    OutcomeFactory,
    ScheduleFactory,
)
from tests.support.monitor.failures import worst_failures

pytestmark = pytest.mark.slow


BEFORE, AFTER = "0010_settings", "0011_one_kind_of_limit"


@pytest.fixture(autouse=True)
def _newest_tables(transactional_db: None) -> Iterator[None]:
    yield
    migrate_to_newest()


def migrate_to_newest() -> None:
    executor = MigrationExecutor(connection)
    executor.migrate(executor.loader.graph.leaf_nodes("backwave"))


def migrated(name: str) -> Apps:
    """Bring the tables to a migration, forward or back; return the models of that time."""
    executor = MigrationExecutor(connection)
    executor.migrate([("backwave", name)])
    apps: Apps = MigrationExecutor(connection).loader.project_state([("backwave", name)]).apps
    return apps


def rows(model: Any, *names: str) -> list[tuple[object, ...]]:
    return list(model.objects.order_by("pk").values_list(*names))


def test_limits_of_queues_get_their_keys_and_used_up_rates_their_buckets() -> None:
    later, earlier = (timezone.now() + timedelta(hours=hours) for hours in (1, -1))
    queue, limit = (migrated(BEFORE).get_model("backwave", name) for name in ("Queue", "Limit"))
    try:
        queue.objects.create(name="mail", limit=3, rate="9/hour", rate_full_at=later)
        queue.objects.create(name="bulk", limit_default=5, rate_full_at=earlier)
        limit.objects.create(key="gateway", limit=2, source="operator", rate_full_at=later)
        limit.objects.create(key="tenant:7", limit=1, source="code")
    finally:
        migrated(AFTER)
    assert rows(Limit, "key", "limit", "rate", "source") == [
        ("gateway", 2, None, "operator"),
        ("queue:mail", 3, "9/hour", "operator"),
        ("tenant:7", 1, None, "code"),
    ]
    assert rows(Bucket, "key", "full_at") == [("gateway", later), ("queue:mail", later)]
    Limit.objects.filter(key="queue:mail").update(limit=4)
    Limit.objects.create(key="queue:new", limit=7, source="operator")
    queue = migrated(BEFORE).get_model("backwave", "Queue")
    try:
        found = rows(queue, "name", "limit", "rate")
    finally:
        migrated(AFTER)
    assert found == [("bulk", None, None), ("mail", 4, "9/hour"), ("new", 7, None)]
    assert Queue.objects.count() == 3


@pytest.mark.long
@pytest.mark.database("postgresql", "sqlite")  # No release had these tables on MySQL.
def test_jobs_that_have_failed_for_good_are_failures() -> None:
    for fingerprint, kind, error in (
        ("ab12", "failed", "TimeoutError"),
        ("ab12", "failed", "TimeoutError"),
        (None, "lapsed", None),
    ):
        job = JobFactory.create(state="dead_lettered", run=2)
        OutcomeFactory.create(job=job, run=1, fingerprint="cd34", error_class="KeyError")
        last = {"fingerprint": fingerprint, "kind": kind, "error_class": error}
        OutcomeFactory.create(job=job, run=2, **last)
    JobFactory.create(state="succeeded")
    try:
        migrated("0012_actions_on_many_jobs")
    finally:
        migrate_to_newest()
    found = [(row.error, row.dead.number, row.first_at) for row in worst_failures()]
    assert found == [("TimeoutError", 2, T0), ("lost when its process died", 1, T0)]


def test_preflight_reads_the_tables_of_the_release_before() -> None:
    for state in ("scheduled", "awaiting", "leased"):
        for key in (None, "gateway"):
            JobFactory.create(wire_name="gone", state=state, limit_key=key)
    for step in Job.objects.filter(state="awaiting"):
        DependencyFactory.create(parent=Job.objects.filter(state="leased").first(), child=step)
    ScheduleFactory.create(name="nightly", wire_name="gone", owner=None)
    # No release with older tables has run on MySQL.
    migrated("0031_mysql" if connection.vendor == "mysql" else "0007_queue_defaults")
    found, read = find_unrunnable_work()
    assert (sorted(found.values()), read) == ([1, 6], 6)


@pytest.mark.database("postgresql")
def test_indexes_are_built_beside_writers_and_again_after_an_interruption() -> None:
    migrated("0022_last_lines_and_former_pumps")
    invalid = "SELECT count(*) FROM pg_index WHERE NOT indisvalid"
    with closing(connection.copy()) as other, other.cursor() as writer:
        writer.execute("BEGIN; LOCK backwave_job IN ROW EXCLUSIVE MODE")
        with closing(connection), connection.cursor() as cursor:
            cursor.execute("SET lock_timeout = '0.2s'")
            with pytest.raises(OperationalError, match="lock timeout"):
                migrated("0023_indexes_of_jobs")
        writer.execute("COMMIT")
        # Only a build that needs no lock against writers gets this far.
        assert writer.execute(invalid).fetchone() == (1,)
        job = migrated("0023_indexes_of_jobs").get_model("backwave", "Job")
        assert writer.execute(invalid).fetchone() == (0,)
        found = other.introspection.get_constraints(writer, "backwave_job")
    assert {index.name for index in job._meta.indexes} <= set(found)


def test_indexes_that_exist_are_kept() -> None:
    migrated("0023_indexes_of_jobs")
    executor = MigrationExecutor(connection)
    executor.migrate([("backwave", "0022_last_lines_and_former_pumps")], fake=True)
    migrated("0023_indexes_of_jobs")


def test_data_migration_that_was_written_for_1_5_can_read_jobs() -> None:
    waiting, running = JobHandle(JobFactory.create().pk), JobHandle(LeaseFactory.create().job_id)
    migrated("0057_lease_timeouts")
    assert (waiting.state, running.history().record.state) == ("scheduled", "leased")
    assert running.explain()
    with transaction.atomic():
        assert running.explain()
