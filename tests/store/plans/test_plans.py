"""The hot statements never walk over the backlog."""

import pkgutil
import re
from collections.abc import Mapping
from copy import replace
from importlib import import_module
from typing import Any

import pytest
from django.db import connection

from backwave_django import store as store_package
from backwave_django.core.limits.subqueues import Subqueue
from backwave_django.jobs.ids import new_id
from backwave_django.monitor.failure_messages import SELECT_FAILURE_MESSAGES
from backwave_django.monitor.failures import SELECT_HOURLY_FAILURE_COUNTS
from backwave_django.store import PumpStore, default_store
from backwave_django.store.claim.fast_path import FastPathCache
from backwave_django.store.claim.lease import LOCK_FIRST_KEYED_JOBS, LOCK_FIRST_PLAIN_JOBS
from backwave_django.store.claim.pages import (
    SELECT_DUE_JOBS_PAGE,
    SELECT_NEWEST_PAGE,
    SELECT_SHELVES_PAGE,
    SELECT_UNSHELVED_PAGE,
)
from backwave_django.store.claim.postgresql import build_claim_query
from backwave_django.store.claim.shelves import SELECT_EARLY_IDS
from backwave_django.store.claim.subqueues import (
    LIST_SHARES,
    LIST_SUBQUEUES,
    SELECT_CLAIMABLE_JOBS,
    SELECT_FIRST_JOBS_OF_KEY,
)
from backwave_django.store.claim.survey import SELECT_QUEUE_LEVELS
from backwave_django.store.enqueue.unique_keys import SELECT_LAST_ENDED_PER_KEY
from backwave_django.store.limit_changes import SELECT_LIMIT_CHANGES
from backwave_django.store.maintenance.deadlines import TRY_LOCK_JOBS_PAST_DEADLINE
from backwave_django.store.maintenance.expired import SELECT_EXPIRED_LEASES
from backwave_django.store.maintenance.heartbeat import (
    RENEW_LEASES,
    SELECT_DRAIN_REQUEST_AND_PEERS,
    SELECT_OWNED_LEASES,
    UPDATE_PUMP_STATUS,
)
from backwave_django.store.maintenance.orphaned_jobs import TRY_LOCK_ORPHANED_JOBS
from backwave_django.store.maintenance.purging.candidates import (
    SELECT_LAST_SUCCESSES,
    SELECT_PURGE_CANDIDATES,
)
from backwave_django.store.maintenance.purging.snoozes import SELECT_JOBS_WITH_MANY_RUNS
from backwave_django.store.maintenance.purging.targets import SELECT_OLDEST_JOBS, PurgeTarget
from backwave_django.store.report.postgresql import build_report_query
from backwave_django.store.report.unroutable import (
    MAKE_UNROUTABLE_JOBS_DUE,
    SELECT_ANY_UNROUTABLE_JOB,
)
from backwave_django.store.sql.rows import ANY_LEASE
from backwave_django.store.sql.statements import Statement
from tests.support.builders import SECOND, T0, claim_request, heartbeat_request, new_job, succeeded
from tests.support.factories import JobFactory
from tests.support.store.plans import (
    JOBS,
    indexes,
    kept_plan,
    sqlite_steps,
    unbounded,
)
from tests.support.store.reads import analyzed_plan

postgres = pytest.mark.database("postgresql")

BACKLOG = 20_000
CLAIM_INDEXES = {"backwave_job_claim", "backwave_job_claim_due", "backwave_job_pkey"}


@pytest.fixture
def fresh_backlog(store: PumpStore) -> PumpStore:
    """A store over 20,000 due jobs that no statistics know of."""
    template = new_job(1)
    for start in range(0, BACKLOG, 5_000):
        default_store().enqueue(
            [
                replace(template, id=new_id(), due_at=T0 + number * SECOND / 1000)
                for number in range(start, start + 5_000)
            ]
        )
    return store


@pytest.fixture
def backlog(fresh_backlog: PumpStore) -> PumpStore:
    """The same, with statistics."""
    with connection.cursor() as cursor:
        cursor.execute("ANALYZE")
    return fresh_backlog


def plan(
    store: PumpStore, statement: Statement[Any], parameters: Mapping[str, object]
) -> list[dict[str, Any]]:
    """Run a statement; return the nodes of the plan that the pump's session keeps for it."""
    store.executor.fetch(statement, parameters)
    return kept_plan(store, statement)


def walks(found: list[dict[str, Any]]) -> list[str]:
    """Scans and sorts that touch the backlog: whole-table scans of jobs, and large sorts."""
    return [
        f"{node['Node Type']} {node.get('Relation Name', '')}"
        for node in found
        if (node["Node Type"] in {"Seq Scan", "Bitmap Heap Scan"} and node["Relation Name"] == JOBS)
        or (node["Node Type"] in {"Sort", "Incremental Sort"} and node["Plan Rows"] > 1_000)
    ]


of_levels = pytest.mark.parametrize(
    "queues", [("default",), ("default", "mail")], ids=["one level", "two levels"]
)


def known_levels(store: PumpStore, queues: tuple[str, ...]) -> list[Subqueue]:
    """Return what the store knows of queues in which it has just looked: a level in each."""
    cache = store.get_state(FastPathCache)
    assert cache.can_skip_survey(queues, has_hint=False, now=T0 + 60 * SECOND)
    levels = cache.list_subqueues(queues)
    assert [level.queue for level in levels] == list(queues)
    return levels


@postgres
@of_levels
def test_claim_reads_one_index_range_per_level(backlog: PumpStore, queues: tuple[str, ...]) -> None:
    default_store().enqueue([new_job(1, queue="mail", due_at=T0 + 30 * SECOND)])
    request = claim_request(*queues, limit=32)
    backlog.claim(request, now=T0 + 60 * SECOND)
    levels = known_levels(backlog, queues)
    assert len(levels) == len(queues)
    found = plan(
        backlog,
        *build_claim_query(
            backlog, request, levels, limit=32, keyed_after=T0, now=T0 + 60 * SECOND
        ),
    )
    assert walks(found) == []
    assert indexes(found) == CLAIM_INDEXES


@pytest.mark.database("postgresql", "sqlite")
def test_last_job_of_a_unique_key_is_one_entry_of_an_index(store: PumpStore) -> None:
    ended = {"state": "succeeded", "unique_key": "k", "unique_live": None}
    JobFactory.create_batch(300, **ended)
    last = JobFactory.create(**ended)
    found = store.executor.fetch(SELECT_LAST_ENDED_PER_KEY, {"keys": ["k", "none"]})
    assert [row.id for row in found] == [last.pk]
    if store.database.name == "sqlite":
        assert any(
            "backwave_job_unique_last" in step
            for step in sqlite_steps(store, SELECT_LAST_ENDED_PER_KEY)
        )
        return
    with connection.cursor() as cursor:
        cursor.execute("ANALYZE backwave_job")
    nodes_found = plan(store, SELECT_LAST_ENDED_PER_KEY, {"keys": ["k", "none"]})
    assert walks(nodes_found) == []
    assert "Sort" not in {node["Node Type"] for node in nodes_found}
    assert indexes(nodes_found) == {"backwave_job_unique_last", "backwave_job_pkey"}


@postgres
@pytest.mark.parametrize("count", [1, 32])
def test_report_touches_its_rows_alone(backlog: PumpStore, count: int) -> None:
    jobs = backlog.claim(claim_request(limit=count), now=T0 + 60 * SECOND).jobs
    outcomes = [succeeded(job) for job in jobs]
    found = plan(backlog, *build_report_query(outcomes, fence=ANY_LEASE, now=T0))
    assert walks(found) == []
    assert indexes(found) == {"backwave_job_pkey"}


def turn_plans(store: PumpStore, queues: tuple[str, ...], count: int = 32) -> list[dict[str, Any]]:
    """Return the nodes of both plans of a turn that reports ``count`` jobs and claims as many."""
    default_store().enqueue([new_job(2, queue="mail", due_at=T0 + 30 * SECOND)])
    request = claim_request(*queues, limit=count)
    now = T0 + 60 * SECOND
    jobs = store.claim(request, now=now).jobs
    levels = known_levels(store, queues)
    queries = (
        build_report_query(list(map(succeeded, jobs)), fence=ANY_LEASE, now=now),
        build_claim_query(store, request, levels, limit=count, keyed_after=T0, now=now),
    )
    store.executor.fetch_all(*queries)
    return [node for statement, _ in queries for node in kept_plan(store, statement)]


@postgres
@of_levels
def test_turn_does_neither(backlog: PumpStore, queues: tuple[str, ...]) -> None:
    found = turn_plans(backlog, queues)
    assert walks(found) == []
    assert indexes(found) == CLAIM_INDEXES


@postgres
@of_levels
def test_turn_needs_no_statistics(fresh_backlog: PumpStore, queues: tuple[str, ...]) -> None:
    found = turn_plans(fresh_backlog, queues)
    assert walks(found) == []
    assert indexes(found) == CLAIM_INDEXES


@postgres
@of_levels
@pytest.mark.parametrize("count", [1, 32])
def test_turn_that_was_planned_over_empty_tables_reads_by_keys(
    store: PumpStore, queues: tuple[str, ...], count: int
) -> None:
    with connection.cursor() as cursor:
        # Not even the ten pages that the planner assumes of a table it knows nothing of.
        cursor.execute("VACUUM ANALYZE backwave_job, backwave_lease, backwave_dependency")
    default_store().enqueue([new_job(number) for number in range(10, 60)])
    assert unbounded(turn_plans(store, queues, count)) == []


@postgres
def test_heartbeat_that_was_planned_over_empty_tables_reads_by_keys(store: PumpStore) -> None:
    with connection.cursor() as cursor:
        cursor.execute("VACUUM ANALYZE backwave_job, backwave_lease")
    store.heartbeat(heartbeat_request(), now=T0)
    for statement in (
        RENEW_LEASES,
        UPDATE_PUMP_STATUS,
        SELECT_OWNED_LEASES.of_table,
        SELECT_DRAIN_REQUEST_AND_PEERS,
    ):
        assert unbounded(kept_plan(store, statement)) == []


@postgres
def test_survey_steps_from_level_to_level(backlog: PumpStore) -> None:
    found = plan(
        backlog, SELECT_QUEUE_LEVELS, {"queues": ["default"], "now": T0, "environment": ""}
    )
    assert walks(found) == []
    assert indexes(found) == {"backwave_job_claim", "backwave_job_claim_shelf"}


@postgres
def test_purge_steps_from_type_to_type(store: PumpStore) -> None:
    JobFactory.create_batch(300, state="succeeded")
    with connection.cursor() as cursor:
        cursor.execute(
            "INSERT INTO backwave_job SELECT (jsonb_populate_record(j, jsonb_build_object("
            "'id', gen_random_uuid()))).* FROM backwave_job j, generate_series(1, 70)"
        )
        cursor.execute("ANALYZE")
    found = plan(store, SELECT_OLDEST_JOBS, {})
    assert walks(found) == []
    assert indexes(found) == {"backwave_job_purge"}


@postgres
@pytest.mark.django_db
def test_no_statistics_can_lead_the_purge_to_an_index_of_all_types() -> None:
    target = PurgeTarget("succeeded", "default", "a", T0, keeps_last_successes=True, after_at=T0)
    with connection.cursor() as cursor:
        # Without its own index, the plan shows which others the planner may choose.
        cursor.execute("DROP INDEX backwave_job_purge; SET LOCAL enable_seqscan = off")
    parameters = {**target._asdict(), "limit": 10, "now": T0}
    found = analyzed_plan(default_store(), SELECT_PURGE_CANDIDATES, parameters)
    assert indexes(found).isdisjoint({"backwave_job_retention", "backwave_job_terminal"})


@pytest.mark.database("sqlite")
@pytest.mark.parametrize(
    ("statement", "index"),
    [
        (SELECT_QUEUE_LEVELS, "backwave_job_claim"),
        (SELECT_QUEUE_LEVELS, "backwave_job_claim_shelf"),
        (SELECT_NEWEST_PAGE, "backwave_job_claim_shelf"),
        (SELECT_UNSHELVED_PAGE, "backwave_job_claim_shelf"),
        (SELECT_SHELVES_PAGE, "backwave_job_claim_shelf"),
        (SELECT_EARLY_IDS, "backwave_job_claim_shelf"),
        (SELECT_FIRST_JOBS_OF_KEY, "backwave_job_claim_keyed"),
        (SELECT_LIMIT_CHANGES, "backwave_limit_change_number"),
        (LIST_SHARES, "backwave_job_claim_shares"),
        (SELECT_CLAIMABLE_JOBS, "backwave_job_claim_shares"),
        (SELECT_DUE_JOBS_PAGE, "backwave_job_claim_due"),
        (LIST_SUBQUEUES, "backwave_job_claim_shares"),
        (LOCK_FIRST_PLAIN_JOBS, "backwave_job_claim"),
        (LOCK_FIRST_KEYED_JOBS, "backwave_job_claim_shares"),
        (TRY_LOCK_JOBS_PAST_DEADLINE, "backwave_job_deadline"),
        (MAKE_UNROUTABLE_JOBS_DUE, "backwave_job_unroutable"),
        (TRY_LOCK_ORPHANED_JOBS, "backwave_job_leased"),
        (SELECT_PURGE_CANDIDATES, "backwave_job_purge"),
        (SELECT_LAST_SUCCESSES, "backwave_job_one_tick"),
        (SELECT_OLDEST_JOBS, "backwave_job_purge"),
        (SELECT_JOBS_WITH_MANY_RUNS, "backwave_job_many_runs"),
        (SELECT_EXPIRED_LEASES, "backwave_lease_expires"),
        (SELECT_HOURLY_FAILURE_COUNTS, "backwave_job_failing"),
        (SELECT_FAILURE_MESSAGES, "backwave_job_failing"),
    ],
)
def test_sqlite_uses_the_partial_indexes(
    store: PumpStore, statement: Statement[Any], index: str
) -> None:
    steps = sqlite_steps(store, statement)
    assert [step for step in steps if step in {"SCAN j", "SCAN l", "SCAN backwave_job"}] == []
    assert any(f"INDEX {index} " in f"{step} " for step in steps)


@pytest.mark.database("sqlite")
def test_sqlite_skips_from_type_to_type(store: PumpStore) -> None:
    search = "((state,queue,wire_name,terminal_at)>(?,?,?,?))"
    assert any(search in step for step in sqlite_steps(store, SELECT_OLDEST_JOBS))


def statements_of_the_store() -> dict[str, Statement[Any]]:
    modules = pkgutil.walk_packages(store_package.__path__, f"{store_package.__name__}.")
    return {
        f"{module.name}.{name}": value
        for module in modules
        if not re.search("mysql|postgresql|partial_survey|lease_census", module.name)
        for name, member in vars(import_module(module.name)).items()
        if isinstance(value := getattr(member, "of_table", member), Statement)
        and not value.text.startswith("SET ")
    }


@pytest.mark.database("sqlite")
def test_sqlite_reads_neither_the_backlog_nor_all_ended_jobs(fresh_backlog: PumpStore) -> None:
    wasteful = re.compile(r"SEARCH (j|backwave_job) USING (AUTOMATIC|INDEX \w+ \(state=\?\))")
    statements = statements_of_the_store()
    assert SELECT_QUEUE_LEVELS in statements.values()

    def wasteful_steps() -> list[tuple[str, str]]:
        return [
            (name, step)
            for name, statement in statements.items()
            for step in sqlite_steps(fresh_backlog, statement)
            if wasteful.match(step)
        ]

    assert wasteful_steps() == []
    with connection.cursor() as cursor:
        cursor.execute("ANALYZE")
        fresh_backlog.drop()  # Only a new connection reads the statistics.
        try:
            assert wasteful_steps() == []
        finally:
            cursor.execute("DELETE FROM sqlite_stat1")
            cursor.execute("ANALYZE sqlite_master")


@postgres
def test_unroutable_jobs_are_found_without_the_others(backlog: PumpStore) -> None:
    JobFactory.create(unroutable_since=T0, due_at=T0 + 60 * SECOND)
    backlog.make_unroutable_jobs_due(["default"], now=T0)
    for statement in (SELECT_ANY_UNROUTABLE_JOB, MAKE_UNROUTABLE_JOBS_DUE):
        assert "backwave_job_unroutable" in indexes(kept_plan(backlog, statement))


@postgres
def test_failures_are_counted_without_the_jobs_that_do_not_fail(backlog: PumpStore) -> None:
    for found in (
        plan(backlog, SELECT_HOURLY_FAILURE_COUNTS, {"now": T0, "limit": 2**31 - 1}),
        plan(backlog, SELECT_FAILURE_MESSAGES, {"failures": [1, 2], "most": 10_000}),
    ):
        assert [scan for scan in unbounded(found) if JOBS in scan] == []
        assert "backwave_job_failing" in indexes(found)
