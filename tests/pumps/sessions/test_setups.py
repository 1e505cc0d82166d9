"""A worker's connections in each hosted setup, counted for each kind of job."""

import asyncio

import pytest
from asgiref.sync import sync_to_async
from django.db import connection

import backwave_django as backwave
from backwave_django.core.groups import PumpStopConditions
from backwave_django.pumps.sessions import churn, poolers
from tests.pumps.sessions.conftest import client_id
from tests.support.pumps.running import RunningNode

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

WARNING = "each attempt opens a new connection"
SLOTS = 2


def identify_and_mark() -> list[int]:
    assert not hasattr(connection, "mark"), "the connection object is that of another attempt"
    connection.mark = True
    return [client_id()]


@backwave.job("setups.sync")
def synchronous() -> list[int]:
    return identify_and_mark()


@backwave.job("setups.atomic", atomic=True)
def atomic() -> list[int]:
    return identify_and_mark()


@backwave.job("setups.async")
async def asynchronous() -> list[int]:
    first = await sync_to_async(identify_and_mark)()
    return [*first, await sync_to_async(client_id)(), await asyncio.to_thread(client_id)]


@pytest.fixture
def count_connections(setup, use_pooler, set_up, monkeypatch):
    """Run 24 jobs of all kinds, which borrow a connection 40 times. Count those connections."""
    monkeypatch.setattr(poolers, "_TURN_SECONDS", 600)
    monkeypatch.setattr(churn, "_MAX_PAUSE_SECONDS", 600)
    if setup in {"transaction", "session"}:
        use_pooler(mode=setup, settings="default_pool_size = 20")
    elif setup == "engine":
        pytest.importorskip("django_prometheus")
        set_up(ENGINE="django_prometheus.db.backends.postgresql")

    def run_jobs(mode):
        handles = [job.enqueue() for job in [synchronous, atomic, asynchronous] * 8]
        stop = PumpStopConditions(when_idle=True)
        with RunningNode(stop=stop, POOL_SIZE=SLOTS, CONNECTIONS=mode) as node:
            node.join()
        return len({number for handle in handles for number in handle.refresh().output})

    return run_jobs


def setups(*rows):
    return [
        pytest.param(*row, marks=pytest.mark.database("mysql" if "mysql" in row else "postgresql"))
        for row in rows
    ]


@pytest.mark.parametrize(
    ("setup", "mode"),
    setups(
        ("direct", "fresh"),
        ("transaction", "fresh"),
        *((each, "persistent") for each in ("direct", "transaction", "session", "engine", "mysql")),
    ),
)
def test_all_kinds_of_jobs_share_a_few_connections(count_connections, mode, caplog):
    # The first ones only examine the server, and an async job's calls overlap for a moment.
    assert count_connections(mode) <= 4 * SLOTS
    assert WARNING not in caplog.text


@pytest.mark.parametrize(
    ("setup", "cause"), setups(("session", "pooler"), ("engine", "ENGINE"), ("mysql", "MySQL"))
)
def test_busy_worker_without_reuse_says_once_why_and_what_to_set(count_connections, cause, caplog):
    assert count_connections("fresh") == 40
    (message,) = [message for message in caplog.messages if WARNING in message]
    assert cause in message
    assert '"persistent"' in message


@pytest.mark.parametrize("setup", setups(("transaction",), ("mysql",)))
def test_worker_that_was_told_to_open_new_sessions_says_nothing(count_connections, caplog):
    assert count_connections("new_session") == 40
    assert WARNING not in caplog.text
