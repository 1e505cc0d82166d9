"""A pump can poll before its process listens. A job that is enqueued in between must not wait."""

import threading

import pytest
from django.db import connection
from django.db.backends.signals import connection_created

from backwave_django.pumps.node import listeners
from backwave_django.store.hints import CHANNEL, Hint, encode_hint
from tests.support.factories import JobFactory
from tests.support.pumps.notes import note
from tests.support.pumps.running import RunningNode
from tests.support.waiting import until

pytestmark = [pytest.mark.database("postgresql", "sqlite"), pytest.mark.django_db(transaction=True)]


def test_pump_polls_once_its_process_listens(monkeypatch):
    enqueued = threading.Event()
    for kind in (listeners.PostgresListener, listeners.SqliteFileWatcher):

        def run_late(listener, tell, run=kind.run):
            enqueued.wait(60)
            run(listener, tell)

        monkeypatch.setattr(kind, "run", run_late)
    first = note.enqueue(1)
    slow = {"POLL_INTERVAL": 600, "MAINTENANCE_INTERVAL": 600, "HEARTBEAT_INTERVAL": 600}
    with RunningNode(LEASE_DURATION=3_600, **slow):
        until(lambda: first.refresh().state == "succeeded")
        enqueued.wait(0.5)  # The pump's last claim has found nothing by now.
        job = JobFactory.create(wire_name=note.wire_name, payload='{"args":[2],"kwargs":{}}')
        enqueued.set()
        until(lambda: job.refresh_from_db() or job.state == "succeeded", seconds=20)


@pytest.mark.database("postgresql")
def test_listener_of_resting_pumps_loses_no_notification():
    listener, heard = listeners.PostgresListener(using="default", is_backing_off=lambda: True), []
    sent = [*(Hint(f"queue-{number}") for number in range(50)), Hint(None, cancel=True)]
    thread = threading.Thread(target=listener.run, args=(heard.append,))
    thread.start()
    try:
        until(lambda: heard)
        with connection.cursor() as cursor:
            for hint in sent:
                cursor.execute("SELECT pg_notify(%s, %s)", [CHANNEL, encode_hint(hint)])
        until(lambda: heard[1:] == sent)
    finally:
        listener.close()
        thread.join()


@pytest.mark.database("postgresql")
def test_listener_of_eager_pumps_does_not_delay_notifications(monkeypatch):
    monkeypatch.setattr(listeners, "BACKOFF_READ_DELAY_SECONDS", 3_600)
    listener, heard = listeners.PostgresListener(using="default", is_backing_off=lambda: False), []
    thread = threading.Thread(target=listener.run, args=(heard.append,))
    thread.start()
    try:
        until(lambda: heard)
        with connection.cursor() as cursor:
            cursor.execute("SELECT pg_notify(%s, %s)", [CHANNEL, encode_hint(Hint("mail"))])
        until(lambda: Hint("mail") in heard, seconds=20)
    finally:
        listener.close()
        thread.join()


@pytest.mark.database("postgresql")
def test_listener_closes_a_connection_on_which_it_may_not_listen(monkeypatch):
    monkeypatch.setattr(listeners, "CHANNEL", "")  # The server refuses it, as a standby does any.
    listener, opened = listeners.PostgresListener(using="default"), []

    def keep(connection, **_):
        opened.append(connection.connection)
        listener.close()

    connection_created.connect(keep)
    try:
        listener.run(lambda _hint: None)
    finally:
        connection_created.disconnect(keep)
    assert [each.closed for each in opened] == [True]


@pytest.mark.database("postgresql")
def test_listener_leaves_a_server_that_has_become_read_only(monkeypatch):
    monkeypatch.setattr(listeners, "PRIMARY_CHECK_AFTER_SECONDS", 0.01)
    monkeypatch.setattr(listeners, "FIRST_BACKOFF_SECONDS", 0.01)
    listener, opened, heard = listeners.PostgresListener(using="default"), [], []

    def keep(connection, **_):
        opened.append(connection.connection)

    def tell(hint):
        if not heard:  # This is on the listener's thread, just after its LISTEN.
            opened[0].execute("SET default_transaction_read_only = on")
        heard.append(hint)

    connection_created.connect(keep)
    thread = threading.Thread(target=listener.run, args=(tell,))
    thread.start()
    try:
        until(lambda: len(heard) == 2, seconds=20, what="it listens on a new connection")
        assert opened[0].closed
    finally:
        connection_created.disconnect(keep)
        listener.close()
        thread.join()
