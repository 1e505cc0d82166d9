"""A network that swallows everything between a process and its server, at default settings."""

import sys

import pytest

from tests.release.processes.faults import jobs
from tests.release.processes.faults.networks import remote_host_for
from tests.release.processes.faults.pausing import sleep_for
from tests.release.processes.faults.servers import JOB_SESSIONS, count_sessions, fetch
from tests.support.waiting import until

pytestmark = pytest.mark.database("postgresql")

#: How soon either side gives a silent connection up.
NOTICED_SECONDS = 60
LISTEN = """
from backwave_django.pumps.node.listeners import PostgresListener
from backwave_django.pumps.sessions.connections import set_default_network_timeouts
set_default_network_timeouts()
PostgresListener(using="default").run(lambda hint: print("heard", hint.queue, flush=True))
"""


@pytest.fixture
def host(own_server, postgres_server):
    with remote_host_for(postgres_server) as host:
        if host is None:
            pytest.skip("needs the right to create network namespaces")
        yield host


@pytest.mark.not_on_pool("starts no worker")
def test_notifications_arrive_soon_after_the_link_is_back(host, runner, own_server):
    listener = runner.start(
        *host.prefix,
        sys.executable,
        "-m",
        "django",
        "shell",
        "-c",
        LISTEN,
        environ={"DATABASE_URL": host.translate_address(own_server.url)},
    )

    def hears(queue: str) -> bool:
        fetch("SELECT pg_notify('backwave', %s)", f'{{"q":"{queue}","p":0}}')
        return f"heard {queue}" in listener.log

    until(lambda: hears("before"))
    with host.cut_off():
        hears("meanwhile")
        sleep_for(15)  # just after TCP has tried again
    until(lambda: hears("after"), seconds=15)


@pytest.mark.long
def test_job_on_a_cut_connection_fails_and_no_session_is_left(
    host, runner, ledger, assert_healthy, own_server
):
    environ = {"PGAPPNAME": JOB_SESSIONS, "DATABASE_URL": host.translate_address(own_server.url)}
    process = runner.start_pump_and_wait(POOL_SIZE=1, prefix=host.prefix, environ=environ)
    # The server keeps a session that is cut off before its first statement. That one holds nothing.
    until(lambda: fetch("SELECT 1 FROM pg_stat_activity WHERE strpos(query, 'LISTEN') > 0"))
    job = jobs.hold_lock.enqueue("cut", str(runner.gate))
    until(lambda: ledger.of("holds"))
    with host.cut_off():
        runner.open_gate()
        until(lambda: "failed on attempt 1" in process.log, seconds=NOTICED_SECONDS)
    until(lambda: job.refresh().state == "succeeded")
    seen = []

    def are_only_live_sessions_left():
        seen[:] = fetch("SELECT application_name, state, query FROM pg_stat_activity")
        return (
            not fetch("SELECT 1 FROM pg_stat_activity WHERE state LIKE 'idle in transaction%'")
            and sorted(name.split(":")[1] for name in count_sessions()) == ["field", "hints"]
            and set(count_sessions().values()) == {1}
        )

    until(are_only_live_sessions_left, seconds=NOTICED_SECONDS, what=seen)
    assert_healthy()
    assert runner.stop(process) == [0]
