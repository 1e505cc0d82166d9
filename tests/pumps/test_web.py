"""Pumps in a web process never cost a request."""

import asyncio
import threading

import pytest
from django.core.asgi import get_asgi_application
from django.db import connection, connections
from django.db.migrations.recorder import MigrationRecorder

from backwave_django.models import Pump
from backwave_django.web import with_pumps
from tests.support.waiting import until


@pytest.mark.django_db(transaction=True)
def test_requests_are_served_although_pumps_cannot_start(settings, caplog):
    settings.BACKWAVE = {"MIDDLEWARE": ["nowhere.to_be_found"]}
    application = with_pumps(lambda environ, _start: [environ["PATH_INFO"]])
    assert application({"PATH_INFO": "/orders"}, None) == ["/orders"]
    until(lambda: "pumps of this web process could not start" in caplog.text)
    assert "nowhere.to_be_found" in caplog.text


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize(("size", "warns"), [(20, True), (21, False)])
def test_a_pool_that_leaves_requests_no_connection_is_warned_about(
    settings, monkeypatch, caplog, size, warns
):
    settings.BACKWAVE = {"MIDDLEWARE": ["nowhere.to_be_found"]}
    pooled = {**connection.settings_dict, "OPTIONS": {"pool": {"max_size": size}}}
    pooled["ENGINE"] = "django.db.backends.dummy"
    monkeypatch.setitem(connections.settings, "site", pooled)
    with_pumps(lambda *_: [])({}, None)
    until(lambda: "pumps of this web process could not start" in caplog.text)
    assert ("leaves none for requests" in caplog.text) is warns


def lifespan(application, events):
    """Let a server start and end ``application``; note each of its answers in ``events``."""
    messages = ["lifespan.startup", "lifespan.shutdown"]

    async def receive():
        if len(messages) == 1:
            await asyncio.to_thread(until, lambda: any(map(is_pump, threading.enumerate())))
        return {"type": messages.pop(0)}

    async def send(message):
        events.append(message["type"])

    asyncio.run(with_pumps(application)({"type": "lifespan"}, receive, send))


def is_pump(thread):
    return thread.name == "backwave-default-1"


@pytest.mark.django_db(transaction=True)
def test_pumps_run_inside_the_lifespan_of_the_application():
    events = []

    async def application(_scope, receive, send):
        for _ in range(2):
            step = (await receive())["type"]
            events.append(any(map(is_pump, threading.enumerate())))
            await send({"type": f"{step}.complete"})

    lifespan(application, events)
    assert events == [False, "lifespan.startup.complete", False, "lifespan.shutdown.complete"]
    assert Pump.objects.get().health == "stopped"


@pytest.mark.django_db(transaction=True)
@pytest.mark.slow
def test_pumps_wait_for_their_migrations(caplog):
    applied = MigrationRecorder.Migration.objects.filter(app="backwave").latest("name")
    MigrationRecorder.Migration.objects.filter(pk=applied.pk).delete()
    events = []

    def migrate():
        try:
            # The pumps' thread may log this before the server has been told that startup is over.
            until(lambda: events and "has unapplied backwave migrations" in caplog.text)
            events.append(Pump.objects.count())
        finally:
            applied.save()
            connection.close()

    thread = threading.Thread(target=migrate)
    thread.start()
    lifespan(get_asgi_application(), events)
    thread.join()
    assert events == ["lifespan.startup.complete", 0, "lifespan.shutdown.complete"]
