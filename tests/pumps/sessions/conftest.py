"""One slot of a pump, on a thread of its own."""

import json
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack
from threading import Barrier
from typing import Any

import pytest
from django.db import connection, connections
from django.db.backends.signals import connection_created

import backwave_django as backwave
from backwave_django.core.driver import events as e
from backwave_django.pumps.sessions.pool import SessionPools
from tests.support.pumps import dirty_sqlite
from tests.support.pumps.attempts import AttemptHarness
from tests.support.store.poolers import start_pooler  # noqa: F401 - a fixture

JobFunction = Callable[[], object]
_JOB_FUNCTIONS: dict[int, JobFunction] = {}


@backwave.job("sessions.run")
def run(number: int) -> Any:
    """Call the function that a test has registered under ``number``."""
    return _JOB_FUNCTIONS[number]()


def output_of(ended: e.AttemptEnded) -> Any:
    assert isinstance(ended, e.AttemptSucceeded), ended
    return None if ended.output is None else json.loads(ended.output)


class Slot:
    """A worker that runs one attempt at a time."""

    def __init__(self, sessions: SessionPools | None) -> None:
        self._thread = ThreadPoolExecutor(1)
        self._bench = self._thread.submit(AttemptHarness, sessions=sessions).result(30)

    def start(self, function: JobFunction) -> Future[e.AttemptEnded]:
        """Start running ``function`` as an attempt."""
        _JOB_FUNCTIONS[id(function)] = function
        return self._thread.submit(self._bench.run, run, id(function))

    def run_attempt(self, function: JobFunction) -> e.AttemptEnded:
        """Run ``function`` as an attempt; return how it ended."""
        return self.start(function).result(30)

    def output(self, function: JobFunction) -> Any:
        """Run ``function`` as an attempt that has to succeed; return its output."""
        return output_of(self.run_attempt(function))

    def close(self) -> None:
        self._thread.shutdown()


@pytest.fixture(autouse=True)
def long_reset_timeout() -> Iterator[pytest.MonkeyPatch]:
    """Keep a session even if a busy server is slow to reset it."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("backwave_django.pumps.sessions.postgresql._RESET_TIMEOUT_SECONDS", 20)
        yield patch


@pytest.fixture(autouse=True)
def _free_leaked_cursors() -> Iterator[None]:
    """An unread cursor keeps SQLite's file open, and Windows could not delete that."""
    yield
    dirty_sqlite.LEAKED_OBJECTS.clear()


@pytest.fixture
def mode() -> str:
    """The ``CONNECTIONS`` setting of the slots."""
    return "fresh"


@pytest.fixture
def sessions(mode: str) -> Iterator[SessionPools]:
    """Yield the session pools of a process."""
    sessions = SessionPools(mode)
    yield sessions
    sessions.close()


@pytest.fixture
def slots(transactional_db: None, sessions: SessionPools) -> Iterator[list[Slot]]:
    """The slots of a pump."""
    slots = [Slot(sessions) for _ in range(10)]
    yield slots
    for slot in slots:
        slot.close()


@pytest.fixture
def slot(transactional_db: None, sessions: SessionPools) -> Iterator[Slot]:
    """The only slot of a pump."""
    slot = Slot(sessions)
    yield slot
    slot.close()


def setting(name: str) -> object:
    """Return a setting of the session as it is now."""
    with connection.cursor() as cursor:
        cursor.execute("SELECT current_setting(%s, true)", [name])
        return cursor.fetchone()[0]


@pytest.fixture
def set_up(monkeypatch: pytest.MonkeyPatch) -> Callable[..., None]:
    """Change the database settings that threads find from now on."""

    def change(**values: object) -> None:
        now = connections.settings["default"]
        monkeypatch.setitem(connections.settings, "default", {**now, **values})

    return change


@pytest.fixture
def use_pooler(start_pooler, set_up):  # noqa: F811 - the fixture
    """Start a PgBouncer, through which threads connect from now on."""

    def start(**options):
        pooler = start_pooler(**options)
        set_up(HOST="127.0.0.1", PORT=pooler.port)
        return pooler

    return start


@pytest.fixture
def on_connect():
    """Connect a receiver of ``connection_created`` for the duration of the test."""
    with ExitStack() as stack:

        def register(function):
            def receiver(**_):
                function()

            connection_created.connect(receiver)
            stack.callback(connection_created.disconnect, receiver)

        yield register


def client_id() -> int:
    """Return a number that identifies the attempt's own connection, even behind a pooler."""
    with connection.cursor() as cursor:
        cursor.execute("SELECT 1")
    raw = connection.connection
    return raw.thread_id() if connection.vendor == "mysql" else raw.info.backend_pid


def run_in_all_slots(slots: Sequence[Slot], function: JobFunction) -> list[Any]:
    """Run ``function`` in all slots at the same time; return the outputs."""
    barrier = Barrier(len(slots), timeout=30)

    def call_and_wait() -> object:
        result = function()
        barrier.wait()
        return result

    futures = [slot.start(call_and_wait) for slot in slots]
    return [output_of(future.result(30)) for future in futures]
