"""How the private interfaces that connections rely on behave.

``tests/private_apis/`` has the others.

The second half takes interfaces away, and shows that Backwave then takes the safe way.
"""

import asyncio
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import psycopg
import pytest
from asgiref.sync import SyncToAsync, ThreadSensitiveContext, sync_to_async
from django.contrib.auth.models import Group
from django.core.management import BaseCommand
from django.db import connection, connections
from django.db.utils import ConnectionHandler
from django.tasks.base import TaskResultStatus
from django.utils import autoreload

from backwave_django.jobs.tasks.results import _build_task_result, set_return_value
from backwave_django.pumps.sessions import backoff, postgresql
from backwave_django.pumps.sessions import connections as attempt_connections
from backwave_django.store.backends.postgresql import connection as pump_connection
from backwave_django.store.sql.connecting import warn_once_of_library_api_change
from tests.pumps.sessions.conftest import Slot
from tests.support.pumps.dirty_postgresql import pid
from tests.support.tasks.declared import add

on_postgresql = pytest.mark.database("postgresql")


@pytest.fixture(autouse=True)
def _nothing_logged_yet():
    warn_once_of_library_api_change.cache_clear()


@pytest.fixture
def raw(db):
    with closing(pump_connection.connect("default", {})) as raw:
        yield raw


@pytest.fixture
def wrapper(db):
    with closing(connections.create_connection("default")) as wrapper:
        yield wrapper


@on_postgresql
def test_psycopg_waits_through_connection_wait(db, caplog):
    lock = "SELECT pg_advisory_xact_lock(1)"
    connection.cursor().execute(lock)  # so the server is silent however long this process pauses
    with (
        closing(pump_connection.connect("default", {}, max_wait_seconds=0.2)) as raw,
        pytest.raises(psycopg.OperationalError, match="silent"),
    ):
        raw.execute(lock)
    assert "has changed" not in caplog.text


@on_postgresql
def test_psycopg_generators_execute_returns_the_results(raw):
    raw.pgconn.send_query(b"SELECT 7")
    assert raw.wait(psycopg.generators.execute(raw.pgconn))[-1].get_value(0, 0) == b"7"


@on_postgresql
def test_psycopg_vars_show_all_and_use_changes_only_autocommit_and_begin_statement(raw):
    assert vars(raw).keys() >= postgresql._REQUIRED_ATTRIBUTES
    before = postgresql._snapshot_client_state(raw)
    raw.autocommit = False
    raw.execute("SELECT 1")
    raw.commit()
    assert postgresql._snapshot_client_state(raw) == before


@on_postgresql
def test_psycopg_passes_on_the_words_of_a_full_server(raw):
    raw.execute("CREATE ROLE crowded LOGIN PASSWORD 'crowded' CONNECTION LIMIT 0")
    try:
        with pytest.raises(psycopg.OperationalError, match="|".join(backoff._SERVER_FULL_PHRASES)):
            psycopg.connect(raw.info.dsn, user="crowded", password="crowded")  # noqa: S106
    finally:
        raw.execute("DROP ROLE crowded")


def test_django_makes_connections_by_create_connection():
    assert attempt_connections._install_connection_hook()


def test_django_calls_get_new_connection_of_the_object(wrapper):
    wrapper.get_new_connection = lambda _parameters: 1 / 0
    with pytest.raises(ZeroDivisionError):
        wrapper.connect()


def test_django_iterates_by_chunked_cursor_of_the_object(db, monkeypatch):
    monkeypatch.setitem(vars(connections["default"]), "chunked_cursor", lambda: 1 / 0)
    with pytest.raises(ZeroDivisionError):
        list(Group.objects.iterator())


def test_django_allows_the_thread_of_thread_ident(wrapper):
    def use():
        wrapper._thread_ident = threading.get_ident()
        wrapper.validate_thread_sharing()

    assert wrapper._thread_ident == threading.get_ident()
    with ThreadPoolExecutor(1) as thread:
        thread.submit(use).result()
    use()


@on_postgresql
def test_django_configure_connection_sets_the_time_zone(wrapper, raw):
    raw.execute("SET TIME ZONE 'Asia/Tokyo'")
    wrapper._configure_connection(raw)
    assert raw.info.parameter_status("TimeZone") == "UTC"


def test_django_sets_called_from_command_line():
    class Command(BaseCommand):
        def execute(self, *_args, **_options):
            seen.append(self._called_from_command_line)

    seen = []
    with ThreadPoolExecutor(1) as thread:  # it closes the connections of its thread
        thread.submit(Command().run_from_argv, ["manage.py", "any"]).result()
    assert seen == [True]


def test_django_autoreload_get_child_arguments_repeats_the_command(monkeypatch):
    monkeypatch.setattr(sys, "argv", [__file__, "runpumps"])
    arguments = autoreload.get_child_arguments()
    assert (arguments[0], arguments[-1]) == (sys.executable, "runpumps")


def test_django_autoreload_iter_all_python_module_files_lists_paths():
    assert Path(backoff.__file__).resolve() in autoreload.iter_all_python_module_files()


def test_django_task_result_reads_return_value():
    values = {"id": "1", "enqueued_at": None, "args": [], "kwargs": {}, "backend": "default"}
    result = _build_task_result(add, status=TaskResultStatus.SUCCESSFUL, **values)
    set_return_value(result, 7)
    assert result.return_value == 7


def test_asgiref_finds_executors_by_context_to_thread_executor_and_thread_sensitive_context():
    async def thread_of_a_call(executor):
        context = ThreadSensitiveContext()
        SyncToAsync.context_to_thread_executor[context] = executor
        SyncToAsync.thread_sensitive_context.set(context)
        return await sync_to_async(threading.current_thread)()

    with ThreadPoolExecutor(1, thread_name_prefix="ours") as executor:
        assert asyncio.run(thread_of_a_call(executor)).name.startswith("ours")


@on_postgresql
def test_with_other_vars_no_session_is_kept(slot, monkeypatch, caplog):
    monkeypatch.setattr(
        postgresql, "_REQUIRED_ATTRIBUTES", postgresql._REQUIRED_ATTRIBUTES | {"_renamed"}
    )
    assert len({slot.output(pid) for _ in range(3)}) == 3
    assert caplog.text.count("vars(connection) has changed") == 1


def test_without_create_connection_attempts_share_nothing(
    transactional_db, sessions, monkeypatch, request, caplog
):
    class Changed(ConnectionHandler):
        def __getitem__(self, alias):
            return object()

    watch = attempt_connections._install_connection_hook.__wrapped__
    monkeypatch.setattr(attempt_connections, "_install_connection_hook", watch)
    monkeypatch.setattr(attempt_connections, "ConnectionHandler", Changed)
    monkeypatch.delitem(vars(connections), "create_connection", raising=False)
    slot = Slot(sessions)
    request.addfinalizer(slot.close)
    slot.output(lambda: setattr(connection, "tenant", Group.objects.count()))
    assert slot.output(lambda: hasattr(connection, "tenant")) is False
    assert "create_connection has changed" in caplog.text
