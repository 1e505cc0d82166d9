"""Jobs of a real pump that call ``ctx.spend`` together, or whose connections fail."""

import asyncio
import threading
from contextlib import closing, contextmanager
from datetime import timedelta
from unittest import mock
from urllib.parse import urlsplit

import pytest
from django.contrib.auth.models import Group
from django.db import Error, OperationalError, connection, connections
from django.db.backends.signals import connection_created

import backwave_django as backwave
from backwave_django import monitor
from backwave_django.core.driver.events import AttemptSucceeded
from backwave_django.monitor.limits import read_limit_views
from backwave_django.pumps.attempts import expense_writer
from backwave_django.store.claim import spending
from backwave_django.store.opening import default_store, open_pump_store
from tests.support.pumps.attempts import AttemptHarness, call_on_new_thread
from tests.support.pumps.running import RunningNode
from tests.support.pumps.spending import wait_for_idle_writer  # noqa: F401 - a fixture
from tests.support.store.poolers import pooler, start_pooler  # noqa: F401 - fixtures
from tests.support.timeouts import has_timed_out
from tests.support.waiting import PATIENCE_SECONDS, until

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]
on_servers = pytest.mark.database("postgresql", "mysql")

TOKENS = backwave.Limit("tokens:*", rate="24/day", by="customer", strict=False)


class Callers:
    """A job type whose jobs wait at a gate, and then spend."""

    def __init__(self, *, is_async=False, **options):
        self.gate, self.started, self.calling, self.returned = threading.Event(), [], [], []

        def ask(customer, amount, ctx=backwave.context()):
            self.started.append(customer)
            self.gate.wait(PATIENCE_SECONDS)
            self.calling.append(customer)
            ctx.spend(TOKENS, amount)
            self.returned.append(customer)

        async def aask(customer, amount, ctx=backwave.context()):
            self.started.append(customer)
            while not self.gate.is_set():
                await asyncio.sleep(0.01)
            self.calling.append(customer)
            await ctx.aspend(TOKENS, amount)
            self.returned.append(customer)

        self.job = declare(aask if is_async else ask, **options)

    @contextmanager
    def blocked(self, count):
        """Let ``count`` jobs call while the key of customer "a" is locked."""
        until(lambda: len(self.started) == count)
        store = open_pump_store(
            "default",
            default_store().settings,
            application_name="test",
            lease_duration=timedelta(hours=1),
        )
        with closing(store), store.executor.transaction():
            until(lambda: store.database.try_lock_limit_keys(store.executor, ["tokens:a"]))
            self.gate.set()
            until(lambda: len(self.calling) == count)
            yield
            assert "a" not in self.returned


@pytest.fixture
def patient_callers(monkeypatch):
    """Let all calls go through the writer, even if a busy machine is slow to connect it."""
    monkeypatch.setattr(expense_writer, "_MAX_CONNECT_SECONDS", PATIENCE_SECONDS)


def refuse(_connection):
    raise OperationalError("too many connections")


def declare(function, **options):
    return backwave.job("spending.ask", limit=TOKENS, retry=backwave.Retry(1), **options)(function)


def used_tokens():
    return 24 + read_limit_views(["tokens:a"], clock=monitor.database_clock())["tokens:a"].debt


def states(*handles):
    return [each.wait(PATIENCE_SECONDS).state for each in handles]


def session_id(wrapper):
    with wrapper.cursor() as cursor:
        is_mysql = wrapper.vendor == "mysql"
        cursor.execute("SELECT connection_id()" if is_mysql else "SELECT pg_backend_pid()")
        return cursor.fetchone()[0]


@contextmanager
def on_writer_connection(act):
    def receive(connection, **_):
        if threading.current_thread().name == "backwave-spend":
            act(connection)

    connection_created.connect(receive)
    try:
        yield
    finally:
        connection_created.disconnect(receive)


@pytest.mark.database("postgresql", "mysql")
@pytest.mark.parametrize("options", [{}, {"is_async": True}, {"atomic": True}], ids=str)
def test_waiting_calls_share_a_commit_and_only_the_invalid_one_fails(options, patient_callers):
    callers = Callers(**options)
    handles = callers.job.enqueue_many([("a", 10**15), *[("a", 100)] * 11])
    with (
        mock.patch.object(spending, "save_buckets", wraps=spending.save_buckets) as writes,
        RunningNode(POOL_SIZE=12),
    ):
        with callers.blocked(12):
            pass
        assert states(*handles) == ["dead_lettered", *["succeeded"] * 11]
    assert used_tokens() == 12 + 1100
    assert writes.call_count <= 6


@on_servers
def test_calls_share_a_commit_if_connecting_takes_a_second():
    callers = Callers()
    handles = callers.job.enqueue_many([("a", 100)] * 12)
    with (
        mock.patch.object(spending, "save_buckets", wraps=spending.save_buckets) as writes,
        on_writer_connection(lambda _: threading.Event().wait(1)),
        RunningNode(POOL_SIZE=12),
    ):
        until(lambda: len(callers.started) == 12)
        callers.gate.set()
        assert states(*handles) == ["succeeded"] * 12
    assert used_tokens() == 12 + 1200
    assert writes.call_count <= 6


@on_servers
@pytest.mark.parametrize("options", [{"timeout_mode": "raise"}, {"is_async": True}], ids=str)
def test_timeout_and_locked_key_affect_no_other_call(options, patient_callers):
    callers = Callers(timeout=600, **options)
    hasty = callers.job.options(timeout=2).enqueue("a", 1000)
    patient, other = callers.job.enqueue_many([("a", 100), ("b", 100)])
    with RunningNode():
        with callers.blocked(3):
            assert states(other) == ["succeeded"]
            until(lambda: has_timed_out(hasty))
        assert states(patient, hasty) == ["succeeded", "dead_lettered"]
    assert used_tokens() == 2 + 1100


@on_servers
def test_tokens_count_but_the_jobs_dead_session_is_not_replaced():
    sessions, is_calling, has_answer = [], threading.Event(), threading.Event()

    @declare
    def ask(customer, ctx=backwave.context()):
        ctx.spend(TOKENS, 100)
        sessions.append(session_id(connection))
        is_calling.set()
        has_answer.wait(PATIENCE_SECONDS)
        ctx.spend(TOKENS, 100)
        with pytest.raises(Error):
            session_id(connection)

    handle = ask.enqueue("a")
    kill = "KILL %s" if connection.vendor == "mysql" else "SELECT pg_terminate_backend(%s, 9000)"
    with on_writer_connection(lambda new: sessions.append(session_id(new))), RunningNode():
        until(is_calling.is_set)
        for session in sessions:
            with connection.cursor() as cursor:
                cursor.execute(kill, [session])
        has_answer.set()
        assert states(handle) == ["succeeded"]
    assert used_tokens() == 201


@on_servers
def test_calls_with_pauses_share_a_connection():
    opened = []

    @declare
    def ask(customer, ctx=backwave.context()):
        ctx.spend(TOKENS, 1)
        ctx.wait(1.5)
        ctx.spend(TOKENS, 1)

    with on_writer_connection(opened.append), RunningNode():
        assert states(ask.enqueue("a")) == ["succeeded"]
    assert len(opened) == 1


@pytest.mark.database("postgresql", "mysql")
@pytest.mark.parametrize("atomic", [False, True])
def test_writer_quietly_replaces_a_session_that_the_server_has_closed(atomic, caplog):
    sessions = []
    callers = Callers(atomic=atomic)
    callers.gate.set()
    kill = "KILL %s" if connection.vendor == "mysql" else "SELECT pg_terminate_backend(%s, 9000)"
    with on_writer_connection(lambda new: sessions.append(session_id(new))), RunningNode():
        assert states(callers.job.enqueue("b", 1)) == ["succeeded"]
        with connection.cursor() as cursor:
            cursor.execute(kill, [sessions[0]])
        assert states(callers.job.enqueue("a", 100)) == ["succeeded"]
    assert used_tokens() == 101
    assert "could not commit" not in caplog.text


@pytest.mark.long
@pytest.mark.database("postgresql")
def test_idle_writer_gives_its_session_back_to_a_pooler(start_pooler, monkeypatch):  # noqa: F811 - a fixture
    # The pump has one session, and the writer takes the other.
    small_pooler = start_pooler(
        mode="session", settings="default_pool_size = 2\nquery_wait_timeout = 20"
    )
    address = {"HOST": "127.0.0.1", "PORT": small_pooler.port}
    monkeypatch.setitem(connections.settings, "default", connections.settings["default"] | address)
    callers = Callers()
    callers.gate.set()

    @backwave.job("spending.count", retry=backwave.Retry(1))
    def count():
        return Group.objects.count()

    with RunningNode(POOL_SIZE=1):
        assert states(callers.job.enqueue("a", 100)) == ["succeeded"]
        assert states(count.enqueue()) == ["succeeded"]


@on_servers
def test_job_uses_its_own_connection_if_no_other_can_be_opened():
    callers = Callers()
    callers.gate.set()
    with on_writer_connection(refuse), RunningNode():
        assert states(callers.job.enqueue("a", 100)) == ["succeeded"]
    assert used_tokens() == 101


@on_servers
def test_jobs_use_their_own_connections_while_the_writer_waits_for_a_session():
    callers, has_session = Callers(), threading.Event()
    callers.gate.set()
    with on_writer_connection(lambda _: has_session.wait()), RunningNode():
        try:
            assert states(*callers.job.enqueue_many([("a", 100)] * 3)) == ["succeeded"] * 3
        finally:
            has_session.set()
    until(lambda: "backwave-spend" not in {thread.name for thread in threading.enumerate()})
    assert used_tokens() == 303


@on_servers
def test_atomic_job_gives_up_its_session_if_the_writer_gets_none():
    callers = Callers(atomic=True)
    callers.gate.set()
    with on_writer_connection(refuse), RunningNode():
        assert states(callers.job.enqueue("a", 100)) == ["dead_lettered"]


@pytest.mark.database("sqlite")
def test_job_can_spend_and_write_while_it_iterates():
    Group.objects.bulk_create(Group(name=name) for name in "abcd")

    @declare
    def ask(customer, ctx=backwave.context()):
        for group in Group.objects.iterator(chunk_size=1):
            ctx.spend(TOKENS, 100)
            group.save()

    # Without a pump, whose own writes would also make the job's snapshot stale.
    ended = call_on_new_thread(lambda: AttemptHarness().run(ask, "a", limit_key="tokens:a"))
    assert isinstance(ended, AttemptSucceeded), ended
    assert used_tokens() == 400


@pytest.mark.database("postgresql")
def test_atomic_jobs_behind_a_pooler_add_no_warning(pooler, monkeypatch, caplog):  # noqa: F811 - a fixture
    address = {"HOST": "127.0.0.1", "PORT": urlsplit(pooler.url).port}
    monkeypatch.setitem(connections.settings, "default", connections.settings["default"] | address)
    callers = Callers(atomic=True)
    callers.gate.set()
    with RunningNode(POOL_SIZE=1):
        assert states(*callers.job.enqueue_many([("a", 1)] * 3)) == ["succeeded"] * 3
    assert caplog.text.count("a pooler that may share sessions") == 1


@pytest.mark.long
@pytest.mark.database("postgresql")
def test_jobs_that_fill_a_session_pool_can_spend(start_pooler, monkeypatch, caplog):  # noqa: F811 - a fixture
    address = {"HOST": "127.0.0.1", "PORT": start_pooler(mode="session").port}
    monkeypatch.setitem(connections.settings, "default", connections.settings["default"] | address)

    @declare
    def ask(customer, ctx=backwave.context()):
        Group.objects.count()
        ctx.wait(0.3)
        ctx.spend(TOKENS, 100)

    handles = ask.enqueue_many([("a",)] * 8)
    with RunningNode(POOL_SIZE=8):
        assert states(*handles) == ["succeeded"] * 8
    assert used_tokens() == 808
    assert "could not commit" not in caplog.text
