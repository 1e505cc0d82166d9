"""``consume``: each message about an order becomes a job."""

from typing import Any

from django.conf import settings
from django.core.management.base import BaseCommand
from django.db import connection as database
from django.db import transaction
from kombu import Connection, Message, Queue
from kombu.mixins import ConsumerMixin

from testproject.broker.jobs import ship

ORDERS = Queue("orders")
UNREADABLE = Queue("orders.unreadable")


class OrderConsumer(ConsumerMixin):
    """Takes messages, and connects again whenever the broker is gone."""

    def __init__(self, connection: Connection) -> None:
        self.connection = connection

    def get_consumers(self, consumer: Any, _channel: object) -> list[Any]:
        return [consumer([ORDERS], on_message=self.take, accept=["json"], prefetch_count=100)]

    def take(self, message: Message) -> None:
        try:
            key, order_id = message.properties["message_id"], int(message.decode()["order_id"])
        except Exception:  # whatever somebody else has sent
            self.set_aside(message)
        else:
            if database.connection is not None and not database.is_usable():
                database.close()  # It was dropped while idle. Django opens a new one.
            once = ship.options(unique=f"message:{key}", if_duplicate="reject")
            with transaction.atomic():
                once.options(tags={"message": key}).enqueue(order_id)
        message.ack()  # after the commit: if this fails, the same message comes again

    def set_aside(self, message: Message) -> None:
        with self.connection.clone() as connection:
            connection.Producer().publish(
                message.body,
                routing_key=UNREADABLE.name,
                declare=[UNREADABLE],
                content_type=message.content_type,
                content_encoding=message.content_encoding,
            )


class Command(BaseCommand):
    """Run the consumer until it is stopped."""

    help = "Enqueue a job for each message in the queue 'orders'."

    def handle(self, **_options: object) -> None:
        with Connection(settings.BROKER_URL, transport_options=settings.BROKER_OPTIONS) as broker:
            OrderConsumer(broker).run()
