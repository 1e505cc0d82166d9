"""The schedules of django-celery-beat, from tables as that package makes them."""

import re
from datetime import UTC, datetime
from io import StringIO

import pytest
from django.core.management import call_command
from django.core.management.base import CommandError
from django.db import connection, transaction

import backwave_django as backwave
from backwave_django.models import Schedule

pytestmark = pytest.mark.django_db(transaction=True)

TABLES = """
CREATE TABLE django_celery_beat_intervalschedule (id integer, every integer, period varchar(24));
CREATE TABLE django_celery_beat_crontabschedule (
    id integer, minute varchar(240), hour varchar(96), day_of_week varchar(64),
    day_of_month varchar(124), month_of_year varchar(64), timezone varchar(63));
CREATE TABLE django_celery_beat_periodictask (
    name varchar(200), task varchar(200), enabled bool, args text DEFAULT ('[]'),
    kwargs text DEFAULT ('{}'), interval_id integer, crontab_id integer, one_off bool DEFAULT false,
    queue varchar(200), exchange varchar(200), routing_key varchar(200), expires INSTANT,
    expire_seconds integer, start_time INSTANT, priority integer, headers text DEFAULT ('{}'));
INSERT INTO django_celery_beat_intervalschedule VALUES (1, 10, 'minutes');
INSERT INTO django_celery_beat_crontabschedule VALUES
    (1, '0', '2', 'mon', '*', '*', 'Europe/Zurich'), (2, '0', '2', '1', '1', '*', 'UTC');
INSERT INTO django_celery_beat_periodictask
    (name, task, enabled, args, kwargs, interval_id, crontab_id, queue, expire_seconds) VALUES
    ('nightly', 'beat.report', true, '[7]', '{"title": "Sales"}', NULL, 1, 'reports', 60),
    ('paused', 'beat.report', false, '[1]', '{}', 1, NULL, NULL, NULL),
    ('both days', 'beat.report', true, '[1]', '{}', NULL, 2, NULL, NULL),
    ('no arguments', 'beat.report', true, '[]', '{}', 1, NULL, NULL, NULL),
    ('misspelt', 'beat.rapport', true, '[1]', '{}', 1, NULL, NULL, NULL),
    ('sunset', 'beat.report', true, '[1]', '{}', NULL, NULL, NULL, NULL),
    ('celery.backend_cleanup', 'celery.backend_cleanup', true, '[]', '{}', 1, NULL, NULL, NULL)
"""


@backwave.job("beat.report")
def report(days, title=""):
    """What beat has scheduled."""


@pytest.fixture
def beat_tables():
    with connection.cursor() as cursor:
        instant = "datetime" if connection.vendor == "mysql" else "timestamp"
        for statement in TABLES.replace("INSTANT", instant).split(";"):
            cursor.execute(statement)
    yield
    with connection.cursor() as cursor:
        for name in ("intervalschedule", "crontabschedule", "periodictask"):
            cursor.execute(f"DROP TABLE django_celery_beat_{name}")


def run(*options):
    """Return what the command prints, whether it fails or not."""
    out = StringIO()
    try:
        call_command("backwave_import_beat", *options, stdout=out, no_color=True)
    except CommandError as error:
        out.write(str(error))
    return out.getvalue()


def test_without_write_each_row_is_only_judged(beat_tables):
    out = run()
    assert "ok        nightly: beat.report, 0 2 * * MON, without expire_seconds\n" in out
    assert "ok        paused: beat.report, every 600 s\n" in out
    for name, reason in {
        "both days": "Celery runs it if both days match",
        "no arguments": "missing a required argument: 'days'",
        "misspelt": "did you mean 'beat.report'",
        "sunset": "only cron expressions and intervals",
    }.items():
        assert f"refused   {name}: " in out
        assert reason in out
    assert "2 can be imported, 4 cannot" in out
    assert not Schedule.objects.exists()


def test_written_schedules_are_paused_until_they_are_enabled(beat_tables):
    assert "4 schedules were not imported" in run("--write")
    nightly = Schedule.objects.get(name="nightly")
    assert (nightly.cron, nightly.timezone, nightly.queue) == (
        "0 2 * * MON",
        "Europe/Zurich",
        "reports",
    )
    assert nightly.payload == '{"args":[],"kwargs":{"days":7,"title":"Sales"}}'
    assert not Schedule.objects.filter(enabled=True).exists()
    run("--write", "--enable")
    assert list(Schedule.objects.filter(enabled=True).values_list("name", flat=True)) == ["nightly"]


def test_import_is_rolled_back_with_a_manual_transaction(beat_tables):
    transaction.set_autocommit(False)
    try:
        run("--write")
        assert Schedule.objects.exists()
    finally:
        transaction.rollback()
        transaction.set_autocommit(True)
    assert not Schedule.objects.exists()


@pytest.mark.parametrize(
    ("change", "line"),
    [
        (
            "periodictask SET expires = '2020-01-01 00:00'",
            "ok        nightly: .*, until 2020-01-01",
        ),
        (
            "periodictask SET expires = '2999-01-01 00:00'",
            "ok        nightly: .*, until 2999-01-01",
        ),
        ("periodictask SET start_time = '2999-01-01 00:00'", "ok        nightly: .*, from 2999-01"),
        ("periodictask SET start_time = '2020-01-01 00:00'", "ok        nightly"),
        ("""periodictask SET args = '{"days": 7}'""", "refused   nightly: .*must be a list"),
        ("periodictask SET args = '[None]'", "refused   nightly: args=.*not valid JSON"),
        ("crontabschedule SET hour = '22-2'", r"nightly: beat.report, 0 22-23,0-2 \* \* MON"),
        ("crontabschedule SET day_of_week = 'sat-sun'", r"nightly: beat.report, 0 2 \* \* 6,0"),
        ("crontabschedule SET day_of_week = 'monday, tues'", r"nightly: .* \* MON,TUE,"),
    ],
)
def test_a_row_keeps_its_meaning_or_is_refused(beat_tables, change, line):
    with connection.cursor() as cursor:
        cursor.execute(f"UPDATE django_celery_beat_{change}")
    assert re.search(line, run())


def test_start_and_end_are_imported(beat_tables):
    with connection.cursor() as cursor:
        cursor.execute(
            "UPDATE django_celery_beat_periodictask"
            " SET enabled = true, start_time = '2999-01-01 00:05', expires = '2999-02-01 00:00'"
        )
    run("--write", "--enable")
    start, end = datetime(2999, 1, 1, 0, 5, tzinfo=UTC), datetime(2999, 2, 1, tzinfo=UTC)
    assert set(Schedule.objects.values_list("name", "start_at", "end_at", "next_at")) == {
        ("nightly", start, end, datetime(2999, 1, 7, 1, tzinfo=UTC)),
        ("paused", start, end, start),
    }


def test_a_database_without_beat_is_named():
    assert "database 'default' has no django-celery-beat tables" in run()
    assert "--database='old': must be" in run("--database=old")
    assert "--enable needs --write" in run("--enable")


@pytest.mark.parametrize("args", ['{"a": 1}', '[{"api_key": "hunter2"'])
def test_a_refusal_quotes_no_secret(beat_tables, args):
    with connection.cursor() as cursor:
        statement = "UPDATE django_celery_beat_periodictask SET args = %s, kwargs = %s"
        cursor.execute(statement, [args, '{"api_key": "hunter2"}'])
    out = run()
    assert ("refused   nightly" in out, "hunter2" in out) == (True, False)
