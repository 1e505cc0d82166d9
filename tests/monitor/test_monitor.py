"""The read side: counts that stop, lists that know every queue, and why a job does not run."""

from datetime import UTC, datetime, timedelta

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext, override_settings

from backwave_django import monitor
from backwave_django.core.bounds import ALL_QUEUES
from backwave_django.core.lifecycle.states import JobState
from backwave_django.logs import warn_once
from backwave_django.monitor import database, pumps
from backwave_django.monitor.jobs.records import read_record
from backwave_django.monitor.stats import counts
from backwave_django.store import default_store
from backwave_django.store.sql.time_limits import StatementTimeout
from tests.support.factories import (
    MINUTE,
    SECOND,
    T0,
    DependencyFactory,
    JobFactory,
    LeaseFactory,
    OperatorActionFactory,
    OutcomeFactory,
    PumpFactory,
    QueueFactory,
    uuid7,
)

pytestmark = pytest.mark.django_db

GONE = T0 - timedelta(hours=1)


def test_database_clock_is_aware_and_close_to_ours():
    assert abs(monitor.database_clock() - datetime.now(tz=UTC)) < timedelta(hours=1)  # noqa: TID251 - to compare with


def test_the_cap_on_pumps_is_warned_of_once(monkeypatch, caplog):
    monkeypatch.setattr(pumps, "MAX_PUMPS", 2)
    warn_once.cache_clear()
    for lines in (0, 1, 1):
        PumpFactory.create()
        monitor.read_pump_views(clock=T0)
        assert caplog.text.count("only the 2 pumps") == lines


def test_jobs_are_counted_by_state():
    JobFactory.create_batch(2)
    JobFactory.create(limit_key="gateway")
    JobFactory.create_batch(3, state="succeeded")
    LeaseFactory.create()
    DependencyFactory.create(parent=JobFactory.create(state="leased"))
    found = monitor.count_jobs_by_state()
    assert {state: str(count) for state, count in found.items()} == {
        "scheduled": "3",
        "awaiting": "1",
        "leased": "2",
        "succeeded": "3",
        "dead_lettered": "0",
        "quarantined": "0",
        "expired": "0",
        "cancelled": "0",
    }


def test_job_that_awaits_two_parents_counts_once():
    child = DependencyFactory.create().child
    DependencyFactory.create(child=child)
    assert monitor.count_jobs_by_state()[JobState.AWAITING].number == 1


def test_counts_stop_at_the_cap(monkeypatch):
    monkeypatch.setattr(counts, "COUNT_LIMIT", 2)
    JobFactory.create_batch(4)
    JobFactory.create_batch(2, state="cancelled")
    found = monitor.count_jobs_by_state()
    assert str(found[JobState.SCHEDULED]) == "2+"
    assert str(found[JobState.CANCELLED]) == "2"
    assert str(monitor.count_jobs_by_queue(["default"], now=T0)["default"].due) == "2+"


def test_counting_takes_one_statement_that_only_counts_what_it_limited():
    with CaptureQueriesContext(
        connection,
    ) as captured:
        monitor.count_jobs_by_state()
        monitor.count_jobs_by_queue(["a", "b", "c"], now=T0)
    assert len(captured) == 2
    for query in captured:
        assert query["sql"].lower().count("count(*)") <= query["sql"].count("LIMIT 10001")


def test_lane_counts_distinguish_due_later_and_running():
    JobFactory.create(queue="mail", due_at=T0 - 5 * MINUTE)
    JobFactory.create(queue="mail", due_at=T0 - 7 * MINUTE, limit_key="gateway")
    JobFactory.create(queue="mail", due_at=T0 + MINUTE)
    LeaseFactory.create(job__queue="mail")
    JobFactory.create(queue="mail", state="succeeded")
    found = monitor.count_jobs_by_queue(["mail", "empty"], now=T0)
    assert found["mail"][:3] == ((2, False), (1, False), (1, False))
    assert found["mail"].oldest_due == T0 - 7 * MINUTE
    assert found["empty"].oldest_due is None
    assert monitor.count_jobs_by_queue([], now=T0) == {}


def test_queues_are_known_from_settings_jobs_pumps_and_switches():
    JobFactory.create(queue="by-job")
    JobFactory.create(queue="by-keyed-job", limit_key="k")
    JobFactory.create(queue="ended-only", state="succeeded")
    PumpFactory.create(queues=["by-pump"])
    PumpFactory.create(queues=["by-dead-pump"], seen_at=GONE)
    QueueFactory.create(name="by-switch")
    with override_settings(BACKWAVE={"GROUPS": {"g": {"QUEUES": ["by-group"]}}}):
        names = [view.name for view in monitor.read_queue_views(clock=T0)]
    expected = {"by-job", "by-keyed-job", "by-pump", "by-switch", "by-group"}
    assert expected <= set(names)
    assert not {"ended-only", "by-dead-pump"} & set(names)
    assert names == sorted(names)


def test_queue_shows_its_pumps_groups_and_pause():
    JobFactory.create(queue="mail")
    PumpFactory.create(queues=["mail"])
    QueueFactory.create(name="mail", paused=True, paused_at=T0, paused_by="ops")
    with override_settings(BACKWAVE={"GROUPS": {"g": {"QUEUES": ["mail"]}}}):
        view = monitor.read_queue_view("mail", clock=T0)
    assert (view.paused, view.has_due_jobs_but_no_pump, view.groups, len(view.pumps)) == (
        True,
        False,
        ("g",),
        1,
    )


def test_queue_with_due_jobs_and_no_pump_is_unserved():
    JobFactory.create(queue="mail")
    PumpFactory.create(queues=["other"])
    assert monitor.read_queue_view("mail", clock=T0).has_due_jobs_but_no_pump
    assert not monitor.read_queue_view("other", clock=T0).has_due_jobs_but_no_pump


@pytest.mark.parametrize("paused_queue", ["mail", ALL_QUEUES])
def test_pause_with_an_end_ends_by_itself(paused_queue):
    JobFactory.create(queue="mail")
    QueueFactory.create(name=paused_queue, paused=True, paused_until=T0)
    assert monitor.read_queue_view("mail", clock=T0 - SECOND).paused
    assert not monitor.read_queue_view("mail", clock=T0).paused
    assert [view.paused for view in monitor.read_queue_views(clock=T0) if view.name == "mail"] == [
        False
    ]


@pytest.mark.parametrize(
    ("changes", "liveness", "is_claiming"),
    [
        ({}, "live", True),
        ({"seen_at": T0 - 40 * SECOND}, "live", True),
        ({"seen_at": T0 - 41 * SECOND}, "late", True),
        ({"seen_at": T0 - 59 * SECOND}, "late", True),
        ({"seen_at": T0 - 60 * SECOND}, "gone", False),
        ({"seen_at": T0 + 5 * SECOND}, "live", True),
        ({"health": "degraded"}, "degraded", True),
        ({"health": "draining"}, "draining", False),
        ({"drain_requested": True}, "draining", False),
        ({"health": "halted", "seen_at": GONE}, "halted", False),
        ({"health": "stopped", "stopped_at": T0}, "stopped", False),
    ],
)
def test_liveness_of_a_pump_follows_the_databases_clock(changes, liveness, is_claiming):
    PumpFactory.create(**changes)
    (view,) = monitor.read_pump_views(clock=T0)
    assert (view.liveness, view.is_claiming) == (liveness, is_claiming)
    assert len(monitor.read_pump_views(clock=T0, gone=False)) == int(is_claiming)


def test_job_is_read_with_all_that_hangs_on_it():
    job = JobFactory.create(state="dead_lettered", spent=1, run=1)
    pump = PumpFactory.create()
    OutcomeFactory.create(job=job, pump_id=pump.pk)
    OperatorActionFactory.create(target=str(job.pk))
    OperatorActionFactory.create(target=str(uuid7(7)))
    parent = DependencyFactory.create(child=job, settled=True).parent
    child = DependencyFactory.create(parent=job).child
    found = monitor.read_job(job.pk, clock=T0)
    assert found is not None
    assert found.attempts[0].pump == pump
    assert found.attempts[0].ran_for == 9 * SECOND
    assert [each.target for each in found.actions] == [str(job.pk)]
    assert [each.id for each in found.parents] == [parent.pk]
    assert [each.id for each in found.children] == [child.pk]
    assert found.main_state_reason.startswith("The job is dead-lettered")


def test_hidden_data_is_not_read():
    job = JobFactory.create(state="dead_lettered", spent=1, run=1, payload='"hunter2"')
    OutcomeFactory.create(job=job, message="hunter2")
    with CaptureQueriesContext(connection) as captured:
        found = monitor.read_job(job.pk, clock=T0)
    assert found is not None
    assert found.job.get_deferred_fields() == {"payload", "output"}
    assert found.attempts[0].outcome.get_deferred_fields() == {"message", "traceback", "log"}
    assert not any(
        f'"{column}"' in each["sql"]
        for each in captured
        for column in ("payload", "output", "traceback", "message")
    )
    opened = monitor.read_job(job.pk, clock=T0, values=True, failures=True)
    assert opened is not None
    assert opened.attempts[0].outcome.message == "hunter2"


def test_job_that_is_gone_is_none():
    assert monitor.read_job(uuid7(1), clock=T0) is None
    assert read_record(uuid7(1), using="default") is None


def test_record_is_the_job_without_its_payload():
    job = JobFactory.create(priority=-5, tags={"tenant": "acme"}, output="7", state="succeeded")
    record = read_record(job.pk, using="default")
    assert record is not None
    assert (record.id, record.state, record.cause) == (job.pk, "succeeded", "succeeded")
    assert (record.priority, record.tags, record.output) == (5, {"tenant": "acme"}, "7")


def _run_for_ever():
    with connection.cursor() as cursor:
        if connection.vendor == "mysql":  # Recursion ends after 1,000 steps there.
            cursor.execute(
                "SELECT sum(a.id % 7 + b.id % 7 + c.id % 7 > 3)"
                " FROM backwave_lock a, backwave_lock b, backwave_lock c"
            )
        else:
            cursor.execute(
                "WITH RECURSIVE t(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM t)"
                " SELECT max(n) FROM t"
            )
        cursor.fetchall()


def test_slow_statement_is_cancelled_and_the_connection_stays_usable(monkeypatch):
    monkeypatch.setattr(database, "TIMEOUT_SECONDS", 0.05)
    with pytest.raises(StatementTimeout), database.statement_timeout():
        _run_for_ever()
    monkeypatch.undo()
    with database.statement_timeout():
        assert monitor.count_jobs_by_state()[JobState.SCHEDULED].number == 0


@pytest.mark.database("postgresql")
def test_callers_own_limit_outlives_the_page():
    with connection.cursor() as cursor:
        cursor.execute("SET LOCAL statement_timeout = '77s'")
        with database.statement_timeout():
            cursor.execute("SHOW statement_timeout")
            assert cursor.fetchone() == ("3s",)
        cursor.execute("SHOW statement_timeout")
        assert cursor.fetchone() == ("77s",)


@pytest.mark.parametrize(
    ("length", "words"),
    [
        (timedelta(milliseconds=1500), "1.5 s"),
        (12 * SECOND, "12 s"),
        (timedelta(seconds=62), "1 min 2 s"),
        (timedelta(hours=3, minutes=4), "3 h 4 min"),
        (timedelta(days=1, hours=2), "1 day 2 h"),
        (timedelta(days=7), "7 days"),
    ],
)
def test_durations_are_shown_in_their_two_largest_units(length, words):
    assert monitor.format_duration(length) == words


def test_clock_is_not_behind_what_the_store_has_just_written():
    room = default_store()
    for _ in range(500):
        written = room.clock()
        assert monitor.database_clock() >= written - timedelta(microseconds=1)
