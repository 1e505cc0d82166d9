"""The guide with a broker in memory. tests/release/message_brokers/ runs it with real ones."""

import sys
from unittest.mock import Mock

import environ
import pytest
from django.db import DatabaseError, connection
from kombu import Connection

from backwave_django.models import Job
from tests.release.docs.pages import Guide, manage
from tests.support.paths import ROOT

GUIDE = Guide("../../testproject/broker/README.md")


def example(name):
    assert f"({name})" in GUIDE.text
    return (ROOT / "testproject/broker" / name).read_text()


def test_message_becomes_one_job_and_its_outcome_a_message(project, settings, monkeypatch, harness):
    monkeypatch.setenv("BROKER_URL", "memory://")
    of_broker = "".join(example("settings.py").partition("\nBROKER_URL")[1:])
    given = project.run(of_broker, env=environ.Env())
    settings.BROKER_URL, settings.BROKER_OPTIONS = given.BROKER_URL, given.BROKER_OPTIONS
    jobs = project.run(example("jobs.py"))
    monkeypatch.setitem(sys.modules, "testproject.broker.jobs", jobs)
    consume = project.run(example("management/commands/consume.py"))
    monkeypatch.setattr(
        "django.core.management.get_commands", lambda: {"consume": consume.Command()}
    )

    with Connection("memory://") as broker:
        for key, body in (("a", {"order_id": 42}), ("a", {"order_id": 42}), ("b", {})):
            broker.Producer().publish(
                body, routing_key="orders", declare=[consume.ORDERS], message_id=key
            )
        unreadable = broker.SimpleQueue(consume.UNREADABLE)
        consume.OrderConsumer.should_stop = property(lambda _: unreadable.qsize() > 0)
        manage(GUIDE.command("consume"))
        assert Job.objects.get().wire_name == "broker.ship"
        assert unreadable.get_nowait().payload == {}
        harness.run_until_idle()
        outcome = broker.SimpleQueue(jobs.OUTCOMES).get_nowait()
        assert outcome.payload == {"message": "a", "state": "succeeded"}


def test_consumer_outlives_its_database_connection(project, monkeypatch, transactional_db):
    if connection.vendor == "sqlite":
        pytest.skip("only a server drops connections")
    monkeypatch.setitem(sys.modules, "testproject.broker.jobs", project.run(example("jobs.py")))
    consumer = project.run(example("management/commands/consume.py")).OrderConsumer(
        Connection("memory://")
    )
    drop = {
        "postgresql": "SELECT pg_terminate_backend(pg_backend_pid())",
        "mysql": "KILL CONNECTION_ID()",
    }
    with pytest.raises(DatabaseError), connection.cursor() as cursor:
        cursor.execute(drop[connection.vendor])
    message = Mock(properties={"message_id": "a"}, decode=lambda: {"order_id": 42})
    consumer.take(message)
    assert (Job.objects.count(), message.ack.call_count) == (1, 1)
