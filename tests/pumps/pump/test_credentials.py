"""A secrets manager replaces the database user, and revokes the old one."""

import pytest
from django.db import connection

import backwave_django as backwave
from backwave_django.models import Outcome, Pump
from tests.support.pumps.running import RunningNode
from tests.support.pumps.shared_state import BEGUN, GO, SEEN
from tests.support.waiting import until

pytestmark = [pytest.mark.database("postgresql"), pytest.mark.django_db(transaction=True)]


def wait_at_the_gate() -> None:
    SEEN.append("run")
    BEGUN.set()
    GO.wait(60)


@backwave.job("credentials.plain")
def plain() -> None:
    wait_at_the_gate()


@backwave.job("credentials.remembering")
def remembering(ctx: backwave.JobContext = backwave.context()) -> None:
    ctx.remember("call", wait_at_the_gate)


@backwave.job("credentials.atomic", atomic=True)
def atomic() -> None:
    wait_at_the_gate()


@pytest.fixture
def users(transactional_db, monkeypatch):
    """Two users. New connections get the first, while the test keeps its own connection."""
    names = [f"{connection.settings_dict['NAME']}_{age}" for age in ("old", "new")]
    with connection.cursor() as cursor:
        for name in names:
            cursor.execute(f"CREATE ROLE {name} LOGIN")
            cursor.execute(f"GRANT ALL ON ALL TABLES IN SCHEMA public TO {name}")
        with monkeypatch.context() as patch:
            patch.setitem(connection.settings_dict, "USER", names[0])
            yield names
        for name in names:
            cursor.execute(f"DROP OWNED BY {name}; DROP ROLE {name}")


@pytest.mark.parametrize("is_late", [False, True], ids=["in time", "after the revocation"])
@pytest.mark.parametrize(
    ("job", "expected"),
    [(plain, ["succeeded"]), (remembering, ["succeeded"]), (atomic, ["released", "succeeded"])],
    ids=["plain", "remembering", "atomic"],
)
def test_a_new_database_user_halts_no_pump_and_costs_no_attempt(
    users, job, expected, is_late, caplog
):
    old, new = users
    handle = job.enqueue()
    with RunningNode(HEARTBEAT_INTERVAL=0.1, LEASE_DURATION=60, MAINTENANCE_INTERVAL=30) as running:
        assert BEGUN.wait(30)
        # Let the first round of maintenance pass, because a failed sweep reconnects anyway.
        until(lambda: not running.node.pumps[0].driver._maintenance.has_due_commands())
        until(Pump.objects.filter(executing=1).exists)
        if not is_late:
            connection.settings_dict["USER"] = new
        connection.cursor().execute(f"REVOKE ALL ON ALL TABLES IN SCHEMA public FROM {old}")
        until(lambda: "permission denied" in caplog.text)
        if is_late:
            GO.wait(0.3)
        connection.settings_dict["USER"] = new
        GO.set()
        until(lambda: handle.refresh().state == "succeeded" or Pump.objects.count() > 1)
    assert list(Outcome.objects.order_by("id").values_list("kind", flat=True)) == expected
    assert (running.code, Pump.objects.count(), len(SEEN)) == (0, 1, len(expected))


def test_a_privilege_that_stays_missing_halts_the_pump(users, caplog):
    with RunningNode(HEARTBEAT_INTERVAL=0.1, LEASE_DURATION=1):
        until(Pump.objects.exists)
        connection.cursor().execute(f"REVOKE ALL ON backwave_lease FROM {users[0]}")
        until(Pump.objects.filter(health="halted", problem__contains="42501").exists)
