"""Pumps and pages read few rows of large tables, by the server's own count."""

from contextlib import contextmanager
from functools import partial

import pytest
from django.db import connection
from django.db.models import F

from backwave_django.core.lifecycle.job import IfDuplicate
from backwave_django.core.lifecycle.states import JobState
from backwave_django.core.limits.keys import LimitSpec
from backwave_django.jobs.ids import new_id
from backwave_django.models import Job, Schedule
from backwave_django.monitor.jobs.conditions import JobConditions
from backwave_django.monitor.queues import queues_in_use
from backwave_django.monitor.schedules import read_manual_runs, read_recent_runs
from backwave_django.monitor.stats.shares import read_waiting_shares
from backwave_django.store import default_store
from backwave_django.store.reads import pagination
from backwave_django.store.schedules.runs import read_unfinished_jobs
from tests.support.builders import (
    ACTOR,
    DAY,
    SECOND,
    T0,
    claim_request,
    failed,
    heartbeat_request,
    make_declared_limits,
    new_job,
    succeeded,
)
from tests.support.monitor.failures import worst_failures
from tests.support.store.mysql_sessions import sql

pytestmark = [pytest.mark.database("mysql"), pytest.mark.django_db(transaction=True)]

EACH = 1_500
KINDS = (
    {},
    {"priority": -1},
    {"limit_key": "a"},
    {"limit_key": "b"},
    {"limit_key": "a", "share": "x"},
    {"limit_key": "a", "share": "y"},
    {"queue": "other", "schedule": "hourly"},
    {"wire_name": "ended", "schedule": "nightly", "deadline": T0},
)
#: One filter that most scheduled jobs match, and those with an index of their own that none does.
FILTERS = (
    {"queue": "default"},
    {"type": "rare"},
    {"about": "shop.order:42"},
    {"schedule": "nightly"},
    {"fingerprint": "0123456789abcdef"},
    {"workflow": str(new_id())},
)


def fill():
    for kind in KINDS:
        times = (T0 - number * SECOND for number in range(EACH))
        default_store().enqueue(
            [new_job(0, id=new_id(), due_at=at, scheduled_for=at, **kind) for at in times]
        )
    ended = {"state": "succeeded", "cause": "succeeded", "unique_key": "k"}
    Job.objects.filter(wire_name="ended").update(terminal_at=F("due_at"), **ended)
    # Most jobs of a large table have ended. MySQL sorts them if they are only a few.
    columns = ", ".join(each.column for each in Job._meta.fields if each.column != "id")
    copies = columns.replace("scheduled_for", "NULL")
    other_id = "CONCAT(LEFT(REPLACE(id, '-', ''), 20), LEFT(SHA2(CONCAT(id, %s), 256), 12))"
    for number in range(4):
        sql(
            f"INSERT INTO backwave_job (id, {columns}) SELECT {other_id}, {copies}"  # noqa: S608 - names of ours
            " FROM backwave_job WHERE state = 'succeeded'",
            number,
        )


def count_of(call):
    def read():
        counts = sql("SHOW SESSION STATUS WHERE Variable_name RLIKE '^Handler_(read|icp_att)'")
        return sum(int(count) for _name, count in counts)

    before = read()
    call()
    return read() - before


def counts_of_operations():
    store, jobs = default_store(), []
    limits = make_declared_limits({"a": LimitSpec(1_000, None)})

    def claim(*queues, **options):
        request = claim_request(*queues, declared=limits, **options)
        return lambda: jobs.extend(store.claim(request, now=T0).jobs)

    last = new_job(0, id=new_id(), unique_key="k", if_duplicate=IfDuplicate.REJECT_AFTER_FAILURE)
    calls = {
        "claim of one lane": claim("other"),
        "claim of all": claim("default", "other", "empty"),
        "claim of keys and shares": claim(),
        "next claim of them": claim(),
        "heartbeat": lambda: store.heartbeat(
            heartbeat_request(*(job.lease_id for job in jobs)), now=T0
        ),
        "report": lambda: store.report([failed(jobs[0]), *map(succeeded, jobs[1:])], now=T0),
        "expire": lambda: store.expire_leases(limit=10, now=T0),
        "settle": lambda: store.settle(limit=10, now=T0),
        "purge": lambda: store.purge(limit=10, now=T0 + 400 * DAY),
        "unroutable": lambda: store.make_unroutable_jobs_due(["default"], now=T0 - DAY),
        "last of a key": lambda: store.enqueue([last]),
        "cancel": lambda: store.cancel([last.id], actor=ACTOR, now=T0),
        "requeue": lambda: store.requeue([last.id], actor=ACTOR, now=T0),
        "queues": queues_in_use,
        "shares": lambda: read_waiting_shares(["default", "other"], now=T0),
        "runs": lambda: read_recent_runs(["nightly"]),
        # This sorts all manual runs of a schedule, but must not read its scheduled runs.
        "manual runs": lambda: read_manual_runs(Schedule(name="hourly")),
        "overlap": lambda: read_unfinished_jobs(store, ["nightly"]),
        "failures": worst_failures,
    }
    counts = {name: count_of(call) for name, call in calls.items()}
    assert len(jobs) == 40
    return counts


def counts_of_pages():
    counts = {}
    tabs = [(state, {}) for state in (None, *JobState)]
    for state, texts in [*tabs, *((JobState.SCHEDULED, texts) for texts in FILTERS)]:
        wanted = JobConditions(texts, T0)
        jobs = Job.objects.filter(wanted.to_q_for_state(state))
        for number, segment in enumerate(wanted.segments_for_state(state)):
            rows = jobs.filter(segment.condition).order_by(
                *segment.order_by_columns(backwards=False)
            )
            # MariaDB may pass the index entries before a page, but never those after it.
            places = rows.values_list(*segment.columns)[40:41]
            for cursor in (None, *(pagination.Cursor(0, place) for place in places)):
                page = {"rows": jobs, "segments": [segment], "after": cursor, "size": 20}
                name = (state, *texts, number, bool(cursor))
                counts["read", *name] = count_of(partial(pagination.read_page, **page))
                search = partial(
                    pagination.read_page_by_scanning, among=jobs, seconds=0, reach=50, **page
                )
                counts["search", *name] = count_of(search)
    return counts


@pytest.fixture
def _fixed_statistics():
    """Keep InnoDB from renewing the statistics at a moment of its own, between two counts."""
    sql("ALTER TABLE backwave_job STATS_AUTO_RECALC = 0")
    yield
    sql("ALTER TABLE backwave_job STATS_AUTO_RECALC = DEFAULT")


@contextmanager
def statistics_of_a_small_table():
    """Make MariaDB expect one row per value, as it does until it notices that a table has grown."""
    ours = "WHERE db_name = DATABASE() AND table_name = 'backwave_job'"
    sql("ANALYZE TABLE backwave_job PERSISTENT FOR COLUMNS () INDEXES ALL")
    sql(f"UPDATE mysql.index_stats SET avg_frequency = 1 {ours}")  # noqa: S608 - constants
    sql("FLUSH TABLE backwave_job")
    try:
        yield
    finally:
        for table in ("table_stats", "index_stats"):
            sql(f"DELETE FROM mysql.{table} {ours}")  # noqa: S608 - constants
        sql("FLUSH TABLE backwave_job")


def large_counts():
    counts = counts_of_pages() | counts_of_operations()
    return {name: count for name, count in counts.items() if count > EACH / 2}


@pytest.mark.usefixtures("_fixed_statistics")
def test_no_operation_and_no_page_walks_over_a_lane():
    fill()
    assert large_counts() == {}
    sql("ANALYZE TABLE backwave_job")
    assert large_counts() == {}
    if connection.mysql_is_mariadb:
        with statistics_of_a_small_table():
            assert large_counts() == {}
