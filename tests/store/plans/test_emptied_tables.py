"""A pump's plans stay linear if a vacuum has found its large tables nearly empty.

A short retention makes that usual. The planner then expects one row from any scan.
"""

import pytest
from django.db import connection

from tests.support.builders import (
    DAY,
    T0,
    claim_request,
    failed,
    heartbeat_request,
    new_job,
    succeeded,
)
from tests.support.store import production
from tests.support.store.plans import GROWING, kept_plans, nodes, unbounded

pytestmark = [
    pytest.mark.database("postgresql"),
    pytest.mark.django_db(transaction=True),
    pytest.mark.slow,
]

BATCH = {"batch_key": "0:k", "batch_items": 1}
#: Maintenance reads these indexes whole. They have only running jobs and open dependencies.
READ_WHOLE = {"backwave_job_leased", "backwave_lease_job_id_key", "backwave_dependency_open"}


def run_jobs(store, end=succeeded):
    request = claim_request(limit=20, batch_sizes={"shop.pack": 200}, max_followers=999)
    while leaders := store.claim(request, now=T0).jobs:
        store.heartbeat(heartbeat_request(), now=T0)
        store.report([end(job) for leader in leaders for job in leader.jobs], now=T0)


def empty_the_tables(store, *, jobs_left):
    """Delete all jobs but the last ones, which keep the vacuum from shrinking the tables."""
    production.truncate()
    store.enqueue([new_job(n, **BATCH) for n in range(1, 3_000)])
    run_jobs(store)
    with connection.cursor() as cursor:
        for table in ("backwave_job", "backwave_outcome"):
            cursor.execute(
                f"DELETE FROM {table} WHERE ctid NOT IN"  # noqa: S608 - names of ours
                f" (SELECT ctid FROM {table} ORDER BY ctid DESC LIMIT {jobs_left})"
            )
        cursor.execute(f"VACUUM ANALYZE {', '.join(GROWING)}")


def reads_growing_table(node):
    return any(each.get("Relation Name") in GROWING for each in nodes(node))


def find_wasteful_steps(plan):
    """Return the scans of whole tables, and the joins that compare each row with every other."""
    joins = [
        node["Join Filter"] for node in plan if "Join Filter" in node and reads_growing_table(node)
    ]
    scans = unbounded([node for node in plan if node.get("Index Name") not in READ_WHOLE])
    return [*scans, *joins]


@pytest.mark.parametrize("jobs_left", [0, 20])
def test_whole_life_of_jobs_reads_by_keys(open_store, jobs_left):
    empty_the_tables(open_store(), jobs_left=jobs_left)
    store = open_store()
    kinds = {10_000: (BATCH, succeeded), 11_000: ({}, succeeded), 12_000: (BATCH, failed)}
    for first, (fields, end) in kinds.items():
        store.enqueue([new_job(first + n, **fields) for n in range(41)])
        run_jobs(store, end)
    store.settle(limit=100, now=T0)
    store.expire_leases(limit=100, now=T0)
    while store.purge(limit=50, now=T0 + 100 * DAY).full:
        pass

    wasteful = {sql: find_wasteful_steps(plan) for sql, plan in kept_plans(store).items()}
    assert len(wasteful) > 10
    assert {sql: steps for sql, steps in wasteful.items() if steps} == {}
