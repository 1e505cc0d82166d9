"""The example of the guide to taking messages, with brokers that are killed as they deliver.

They are tested where they are installed, with kombu: ``apt-get install redis-server
rabbitmq-server``, ``pip install kombu[redis]``.
"""

import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

pytest.importorskip("kombu")

from kombu import Producer, Queue

from backwave_django.models import Job
from tests.release.message_brokers.brokers import Broker, RabbitMQ, Redis
from tests.support.scale import SCALE
from tests.support.waiting import until

pytestmark = pytest.mark.long

ORDERS = Queue("orders")
MESSAGES = 300 * SCALE
KILLS = SCALE


@pytest.fixture(params=[Redis, RabbitMQ])
def broker(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Broker]:
    if not request.param.program:
        pytest.skip(f"{request.param.__name__} is not installed")
    server = request.param(tmp_path)
    try:
        server.start()
        yield server
    finally:
        server.close()


@contextmanager
def consumer(environ: Mapping[str, str]) -> Iterator[None]:
    process = subprocess.Popen([sys.executable, "-m", "django", "consume"], env=environ)
    try:
        yield
    finally:
        process.kill()
        process.wait()


def publish(broker: Broker, number: int) -> None:
    """Publish until the broker has confirmed it. It may have taken an earlier try too."""

    def confirmed() -> bool:
        with suppress(Exception), broker.connect() as connection:
            Producer(connection).publish(
                {"order_id": number if number % 100 else -1},
                routing_key="orders",
                declare=[ORDERS],
                message_id=str(number),
            )
            return True
        return False

    until(confirmed, seconds=60)


def deliver(
    broker: Broker, environ: Mapping[str, str], *, messages: int, kills: int
) -> tuple[int, int]:
    """Send messages to a broker that is killed meanwhile; return how many jobs and keys came."""
    with consumer(environ):
        for number in range(1, messages + 1):
            publish(broker, number)
            if number % (messages // (kills + 1) + 1) == 0 and number < messages:
                broker.kill()
                broker.start()
        expected = messages - kills * broker.max_lost_messages
        until(lambda: jobs().count() >= expected, seconds=60)
    return jobs().count(), jobs().values("unique_key").distinct().count()


def jobs():
    return Job.objects.filter(wire_name="broker.ship")


def size(broker: Broker, queue: str) -> int:
    """How many messages wait; brokers do not know a queue that nobody has used."""
    with suppress(Exception), broker.connect() as connection:
        count: int = connection.channel().queue_declare(queue, passive=True).message_count
        return count
    return 0


def test_each_message_becomes_one_job_and_each_outcome_a_message(broker, child_environ):
    environ = {**child_environ, **broker.environ()}
    made, distinct = deliver(broker, environ, messages=MESSAGES, kills=KILLS)
    assert MESSAGES - KILLS * broker.max_lost_messages <= made == distinct <= MESSAGES
    print(f"{MESSAGES} messages, {made} jobs, {distinct} keys")  # noqa: T201 - shown with -s
    command = [sys.executable, "-m", "django", "runpumps", "--drain"]
    subprocess.run(command, env=environ, check=True, timeout=120 + MESSAGES / 5)
    assert set(jobs().values_list("state", flat=True)) == {"succeeded", "dead_lettered"}
    assert size(broker, "orders.outcomes") == made


def test_messages_that_cannot_be_read_are_set_aside(broker, child_environ):
    with broker.connect() as connection:
        producer = Producer(connection)
        damaged = {"content_type": "application/json", "message_id": "x"}
        producer.publish("{", routing_key="orders", declare=[ORDERS], **damaged)
        producer.publish({"order_id": 1}, routing_key="orders")  # without an id
    publish(broker, 7)
    with consumer({**child_environ, **broker.environ()}):
        until(lambda: jobs().count() == 1)
    assert jobs().get().unique_key == "message:7"
    assert size(broker, "orders.unreadable") == 2
