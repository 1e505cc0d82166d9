"""What runpumps says to those that keep it running: over HTTP, and to systemd."""

import os
import select
import socket
import threading
from contextlib import ExitStack
from datetime import timedelta

import pytest
from django.core.management import CommandError, call_command
from prometheus_client.openmetrics.parser import text_string_to_metric_families

from backwave_django.models import Pump
from backwave_django.pumps.node.systemd import SystemdNotifier
from backwave_django.pumps.supervisor.probes import HealthProbes, serving_probes
from tests.support.pumps.probes import answer
from tests.support.pumps.running import RunningNode
from tests.support.waiting import until

pytestmark = pytest.mark.slow


@pytest.mark.django_db(transaction=True)
def test_a_process_is_ready_while_all_its_pumps_are_well():
    with RunningNode() as running:
        probes = HealthProbes(pids=running.node.pids, pumps=1)
        with serving_probes(probes, ("127.0.0.1", 0)) as port:
            until(lambda: answer(port, "/readyz") == (200, "1 of 1 pumps are running\n"))
            status, text = answer(port, "/metrics")
            families = {family.name for family in text_string_to_metric_families(text)}
            assert (status, "backwave_slots_wanted" in families) == (200, True)
            assert answer(port, "/")[0] == 404
            Pump.objects.update(health="degraded")
            assert answer(port, "/readyz") == (503, "0 of 1 pumps are running\n")
            assert answer(port, "/livez") == (200, "ok\n")


def test_an_address_that_cannot_be_used_is_refused_by_name():
    with pytest.raises(CommandError, match="'9100' is not valid: use HOST:PORT"):
        call_command("runpumps", "--http-bind", "9100")
    with socket.create_server(("127.0.0.1", 0)) as taken:
        address = taken.getsockname()
        with (
            pytest.raises(Exception, match=f"--http-bind 127.0.0.1:{address[1]} cannot be used"),
            serving_probes(HealthProbes(pids=lambda: (), pumps=1), address),
        ):
            pass


def is_ended(client):
    """Send one more byte of a request, and tell whether the server has stopped waiting."""
    try:
        client.sendall(b"x")
        return bool(select.select([client], [], [], 0.05)[0])
    except ConnectionError:
        return True


def test_slow_clients_have_a_deadline_and_a_limit(monkeypatch):
    monkeypatch.setattr("backwave_django.pumps.supervisor.probes.MAX_CONNECTIONS", 2)
    monkeypatch.setattr(
        "backwave_django.pumps.supervisor.probes.REQUEST_TIME", timedelta(seconds=3)
    )
    with (
        serving_probes(HealthProbes(pids=lambda: (), pumps=1), ("127.0.0.1", 0)) as port,
        ExitStack() as stack,
    ):
        *slow, extra = (
            stack.enter_context(socket.create_connection(("127.0.0.1", port), 30)) for _ in range(3)
        )
        assert extra.recv(1) == b""
        assert not any(map(is_ended, slow))
        until(lambda: all(map(is_ended, slow)))
        stack.close()
        until(lambda: not any("process_request" in each.name for each in threading.enumerate()))
        assert answer(port, "/livez") == (200, "ok\n")


@pytest.mark.django_db(transaction=True)
def test_requests_that_wait_for_the_database_do_not_block_livez(monkeypatch):
    monkeypatch.setattr("backwave_django.pumps.supervisor.probes.MAX_QUERIES", 1)
    meanwhile = []

    def pids():
        meanwhile.extend(probes.answer(path).status for path in ("/readyz", "/livez"))
        return ()

    probes = HealthProbes(pids=pids, pumps=0)
    assert [probes.answer("/readyz").status for _ in range(2)] == [200, 200]
    assert meanwhile == [503, 200] * 2


def heard_until(manager, last):
    """Return what a service says up to ``last``."""
    heard = [manager.recv(100)]
    while heard[-1] != last:
        heard.append(manager.recv(100))
    return heard


@pytest.mark.django_db(transaction=True)
@pytest.mark.platform("linux")
def test_systemd_is_notified_when_pumps_are_ready_and_when_they_stop(tmp_path, monkeypatch):
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(str(tmp_path / "notify"))
        manager.settimeout(30)
        monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "notify"))
        running = RunningNode()
        assert "NOTIFY_SOCKET" not in os.environ, "jobs and children must not speak for the service"
        with running:
            begun = heard_until(manager, b"READY=1")
        ended = heard_until(manager, b"STOPPING=1")
    assert set(begun + ended) == {b"READY=1", b"STOPPING=1", b"WATCHDOG=1"}
    assert b"STOPPING=1" not in begun


def test_without_systemd_nothing_is_sent(monkeypatch):
    monkeypatch.delenv("NOTIFY_SOCKET", raising=False)
    SystemdNotifier().ready()
