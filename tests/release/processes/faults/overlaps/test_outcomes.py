"""Nothing keeps a stopping worker from recording a payment that has succeeded."""

import psycopg
import pytest

from backwave_django.models import Pump
from tests.release.processes.app.jobs import pay

pytestmark = pytest.mark.database("postgresql")


def assert_payment_is_recorded(runner, worker, payment):
    worker.terminate()
    runner.until(Pump.objects.exclude(stopping_since=None).exists)
    runner.open_gate()
    runner.until(lambda: payment.refresh().state == "succeeded")
    assert worker.wait() == 0


def test_database_400_ms_away(runner, ledger, proxy):
    payment = pay.enqueue(str(runner.gate))
    worker = runner.runpumps(environ={"DATABASE_URL": proxy.url})
    runner.until(lambda: ledger.of("start"))
    proxy.delay_seconds = 0.4
    assert_payment_is_recorded(runner, worker, payment)


def test_session_pooler_without_a_connection_for_the_shutdown_lock(runner, ledger, behind_pooler):
    payment = pay.enqueue(str(runner.gate))
    environ = behind_pooler("session", settings="default_pool_size = 2")
    top = {"DIRECT_DATABASE": "default", "HINTS": False}
    # With this lease, a pump waits 100 s for a connection.
    worker = runner.start_pump(environ=environ, top=top, LEASE_DURATION=600)
    runner.until(lambda: ledger.of("start"))
    with psycopg.connect(environ["DATABASE_URL"]) as website:
        website.execute("SELECT 1")
        assert_payment_is_recorded(runner, worker, payment)
