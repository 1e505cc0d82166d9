"""Warnings about what pumps and other clients of one PostgreSQL do to each other."""

import psycopg
import pytest
from django.core.management import call_command
from django.db import connection
from django.utils import timezone

from backwave_django.monitor.health.doctor import run_diagnostics

pytestmark = [pytest.mark.database("postgresql"), pytest.mark.django_db(transaction=True)]


def snapshot_alerts():
    return [each for each in run_diagnostics(node_clock=timezone.now()) if each.code == "snapshot"]


def test_the_doctor_names_a_snapshot_that_many_writes_have_passed(database_url):
    with psycopg.connect(database_url, application_name="report") as other:
        other.isolation_level = psycopg.IsolationLevel.REPEATABLE_READ
        other.execute("SELECT 1")
        with connection.cursor() as cursor:
            cursor.execute(
                "DO 'BEGIN FOR i IN 1..1000 LOOP PERFORM txid_current(); COMMIT; END LOOP; END'"
            )
            (alert,) = snapshot_alerts()
            assert alert.code == "snapshot"
            assert f"Session {other.info.backend_pid} " in alert.text
            assert "'report'" in alert.text
    assert snapshot_alerts() == []


@pytest.mark.parametrize(("limit", "warns"), [(22, True), (23, False)])
def test_runpumps_compares_its_need_with_the_limit(caplog, settings, limit, warns):
    settings.BACKWAVE = {}
    alter = f'ALTER DATABASE "{connection.settings_dict["NAME"]}" CONNECTION LIMIT'
    connection.cursor().execute(f"{alter} {limit}")
    try:
        call_command("runpumps", "--dry-run")
    finally:
        connection.cursor().execute(f"{alter} -1")
    assert ("up to 22 while jobs run, but the database's CONNECTION LIMIT" in caplog.text) == warns
