"""The decisions about the rows of a schedule with ``each``."""

from datetime import UTC, datetime, timedelta
from uuid import UUID
from zoneinfo import ZoneInfo

import pytest
from msgspec.structs import replace

from backwave_django.core.lifecycle.job import IfDuplicate, NewJob
from backwave_django.core.lifecycle.policy_groups import group_by_policy
from backwave_django.core.schedules import row_runs as r
from backwave_django.core.schedules import transitions
from backwave_django.core.schedules.row_runs import Entry, Timing, Verdict
from backwave_django.core.schedules.rules import ScheduleRule
from backwave_django.core.schedules.schedule import (
    ScheduledRunStatus,
    ScheduleRow,
    ScheduleSpec,
    UnfinishedJob,
    decide_schedule_run,
)

NOW = datetime(2027, 3, 1, 12, tzinfo=UTC)
T = r.to_seconds(NOW)
MINUTE, HOUR = timedelta(minutes=1), timedelta(hours=1)
JOB, OTHER = UUID(int=1), UUID(int=2)
LEDGER = r.Ledger(1, "visits", "shape", "rule", "at")
LOOKS = ScheduleRule(every_seconds=60)
SPEC = ScheduleSpec(
    name="visits",
    rule=LOOKS,
    wire_name="backwave.walk.visits",
    queue="q",
    payload="{}",
    catch_up="coalesce",
    no_overlap=True,
)
ROW = transitions.plan_first_run(ScheduleRow(spec=SPEC, created_at=NOW, owner="code"), now=NOW)


def test_wall_clock_seconds_convert_both_ways():
    tokyo = ZoneInfo("Asia/Tokyo")
    assert r.to_seconds(NOW, tokyo) == T + 9 * 3600
    assert r.to_instant(T + 9 * 3600, tokyo) == r.to_instant(T) == NOW


def test_row_keys_fit_their_column():
    keys = [r.to_row_key(pk) for pk in (7, "x" * 64, "x" * 65, "\0")]
    assert (keys[0], len(set(keys)), {len(key) for key in keys[1:]}) == ("7", 4, {64})


def test_run_survives_its_tag():
    run = r.RowRun(3, has_at=True, seconds=-5, zone="UTC")
    assert (r.RowRun.decode(run.encode()), r.RowRun.decode(None)) == (run, None)


def test_walk_starts_where_the_last_one_or_a_pause_has_ended():
    assert r.find_start_of_walk(LEDGER, ROW) == NOW
    walked = LEDGER._replace(walked_at=NOW + MINUTE)
    resumed, *_ = transitions.resume(replace(ROW, enabled=False), now=NOW + HOUR)
    assert [r.find_start_of_walk(walked, row) for row in (ROW, resumed)] == [
        NOW + MINUTE,
        NOW + HOUR,
    ]


def test_only_a_schedule_that_was_running_is_continued():
    olds = [None, replace(ROW, enabled=False), replace(ROW, retired_at=NOW - HOUR), ROW]
    assert [r.continues_schedule(old, ROW) for old in olds] == [False, False, False, True]
    bridge = replace(ROW, created_at=NOW - HOUR, retired_at=NOW)
    assert r.continues_schedule(olds[2], ROW, [ROW, bridge])


@pytest.mark.parametrize(("minutes", "after"), [(1, -120), (4, -240), (7, -540)])
def test_span_reaches_back_to_the_windows_that_were_missed(minutes, after):
    timing = Timing(within=120)
    ledger = r.finish_walk(LEDGER, timing, now=NOW - minutes * MINUTE, zone=UTC)
    span = r.find_span(timing, ledger, LOOKS, since=ledger.walked_at, now=NOW, zone=UTC)
    assert span == (T + after, T - 120, T)


def test_dates_bound_the_span():
    rule = replace(LOOKS, start_at=NOW - 2 * MINUTE, end_at=NOW - MINUTE)
    span = r.find_span(Timing(within=3600), LEDGER, rule, since=NOW, now=NOW, zone=UTC)
    assert (span.after, span.until) == (T - 121, T - 60)


def test_floor_only_rises_and_never_passes_now():
    ledger = r.finish_walk(LEDGER, Timing(shift=-3600, within=120), now=NOW, zone=UTC)
    assert r.finish_walk(ledger, Timing(), now=NOW, zone=None).floor_seconds == T


@pytest.mark.parametrize(
    ("seconds", "entry", "verdict"),
    [
        (0, None, None),
        (5, None, Verdict.MISSED),
        (9, None, Verdict.RUN),
        (9, Entry("", 8), Verdict.RUN),
        (9, Entry("", 9), None),
        (9, Entry("", 9, job_id=JOB, is_released=True), None),
        (9, Entry("", 9, job_id=OTHER, is_released=True), Verdict.RUN),
    ],
)
def test_row_runs_once_in_its_window(seconds, entry, verdict):
    assert r.Span(0, 5, 9).decide(seconds, entry, {JOB}) is verdict


def test_spread_fits_the_window_and_begins_anew_after_an_outage():
    def offsets(window, now=NOW):
        return [(window.due_at(36_000, str(row), now=now) or now) - now for row in range(200)]

    assert 25 * MINUTE < max(offsets(r.window_of_row(T, Timing(within=3600), UTC))) < HOUR / 2
    assert max(offsets(r.RunWindow(NOW, next_at=NOW + HOUR))) < HOUR
    assert offsets(r.RunWindow(NOW), now=NOW + HOUR) == offsets(r.RunWindow(NOW))


def tick(rule=None, *, now=NOW, within=0, **options):
    rule = rule or ScheduleRule(cron="0 12 * * *")
    return r.find_tick(
        rule, Timing(within=within), anchor=NOW - HOUR, since=NOW - MINUTE, now=now, **options
    )


def test_tick_is_missed_only_if_it_is_too_late():
    late = NOW + HOUR
    assert tick(now=NOW - MINUTE) is None
    assert tick(now=late).decide(None, ()) is Verdict.RUN
    assert tick(now=late, within=3600).decide(None, ()) is Verdict.MISSED
    asked = [tick(now=late, skips_unless_asked_at=at).is_missed for at in (NOW, late, NOW - HOUR)]
    assert asked == [False, True, True]


def test_tick_repeats_neither_a_time_nor_a_local_time():
    entry = tick().next_entry("7", None, JOB)
    assert tick().decide(entry, ()) is None
    assert tick().decide(entry._replace(seconds=T - 5), ()) is None
    assert tick(LOOKS).decide(entry._replace(seconds=T - 5), {JOB}) is Verdict.OVERLAP
    assert tick(LOOKS).next_entry("7", entry, None).job_id == JOB


def test_manual_run_comes_once_and_keeps_the_next_tick():
    manual = r.manual_tick(Timing(), walk=OTHER, asked_at=NOW, since=NOW - MINUTE)
    entry = manual.next_entry("7", Entry("7", 0), JOB)
    assert (manual.decide(entry, ()), tick().decide(entry, ())) == (None, Verdict.RUN)


@pytest.mark.parametrize(
    ("has_at", "seconds", "entry", "is_past", "reason"),
    [
        (False, None, None, False, None),
        (True, 8, None, False, "moved"),
        (True, 9, Entry("", 9, job_id=OTHER), False, "newer"),
        (True, 9, Entry("", 9, job_id=OTHER, is_released=True), False, None),
        (True, 9, Entry("", 9, job_id=JOB), True, "late"),
    ],
)
def test_cancel_reason(has_at, seconds, entry, is_past, reason):
    run = r.RowRun(1, has_at, 9, "UTC")
    assert r.find_cancel_reason(run, JOB, seconds=seconds, entry=entry, is_past=is_past) == reason


@pytest.mark.parametrize("is_walking", [False, True])
def test_walks_neither_count_as_skipped_nor_clear_the_alert(is_walking):
    row = replace(ROW, missed_at=NOW)
    unfinished = [UnfinishedJob("visits", JOB, NOW, NOW)] * is_walking
    decision = decide_schedule_run(row, now=NOW + HOUR)
    updated, status = transitions.apply_decision(row, decision, unfinished=unfinished, taken=False)
    assert (updated.skipped, updated.missed_at) == (0, NOW)
    assert status is (ScheduledRunStatus.NO_RUN if is_walking else ScheduledRunStatus.ENQUEUED)


@pytest.mark.parametrize(
    ("earlier", "restarts"),
    [({"wire_name": "plain"}, True), ({"no_overlap": False}, True), ({}, False)],
)
def test_first_walks_of_their_kind_do_not_reach_back_before_the_deploy(earlier, restarts):
    row = replace(ROW, spec=replace(SPEC, rule=ScheduleRule(cron="0 2 * * *"), **earlier))
    updated, _result = transitions.apply_declaration(row, SPEC, owner="code", now=NOW + HOUR)
    assert r.find_start_of_walk(LEDGER, updated) == (NOW + HOUR if restarts else NOW)


def test_groups_have_a_fixed_order_but_keep_that_of_a_key():
    specs = [("a", "supersede"), ("b", "wait"), (None, "wait"), ("a", "wait"), ("c", "reject")]
    jobs = [
        NewJob(
            id=UUID(int=number),
            wire_name="",
            queue="",
            payload="",
            unique_key=key,
            if_duplicate=IfDuplicate(policy),
        )
        for number, (key, policy) in enumerate(specs)
    ]
    assert [[job.id.int for job in group] for group in group_by_policy(jobs)] == [
        [2, 4],
        [1],
        [0],
        [3],
    ]
    assert group_by_policy(jobs[4:]) == [jobs[4:]]
