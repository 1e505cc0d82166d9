"""The Kombu transport ``backwave://``.

It only publishes, because pumps claim jobs themselves.
"""

from collections import deque
from functools import cached_property, partial
from queue import Empty
from typing import Any, Final, NoReturn

from amqp.protocol import queue_declare_ok_t
from kombu import serialization
from kombu.transport import virtual
from kombu.utils import json as kombu_json
from kombu.utils import uuid

from backwave_django.celery_broker import broadcasts, control
from backwave_django.celery_broker.apps import (
    NO_REDIS_MESSAGE,
    SCHEME,
    BrokerOptions,
    primary_celery_app,
    require_setting,
)
from backwave_django.celery_broker.connections import call_outside_event_loop
from backwave_django.celery_broker.messages import Message
from backwave_django.celery_broker.publishing import publish
from backwave_django.core.errors import UsageError

_CONTROL_EXCHANGE_SUFFIX: Final = ".pidbox"
#: The replies to remote control by queue. Celery reads them on another channel than it asks on.
_control_replies: Final[dict[str, deque[dict[str, Any]]]] = {}


def _is_json_serializable(value: object) -> bool:
    """Return whether Kombu can write ``value`` as JSON, as it would for Redis."""
    if isinstance(value, str | int | float | None):
        return True
    try:
        kombu_json.dumps(value)
    except TypeError:
        return False
    return True


class _LlenOnlyRedisClient:
    """A stand-in for a Redis client that has only ``llen``, to count waiting tasks."""

    def llen(self, name: str) -> int:
        """Return the number of due tasks in a queue."""
        return call_outside_event_loop(partial(control.count_due_tasks, name))

    def __getattr__(self, name: str) -> NoReturn:
        raise AttributeError(f"backwave:// has only llen: client.{name} needs Redis itself")


class Channel(virtual.Channel):
    """The Kombu channel for ``backwave://``.

    It turns task messages into jobs, responds to remote control commands, and refuses all other
    messages.
    """

    @property
    def client(self) -> _LlenOnlyRedisClient:
        """A fake Redis client that has only ``llen``.

        It is opt-in, because code takes a ``client`` to mean that the broker is Redis.
        """
        if not self._options.llen:
            raise AttributeError(NO_REDIS_MESSAGE)
        return _LlenOnlyRedisClient()

    @cached_property
    def _options(self) -> BrokerOptions:
        return BrokerOptions.from_transport_options(self.connection.client.transport_options)

    def basic_publish(self, message: Any, exchange: str, routing_key: str, **_: object) -> None:
        """Enqueue a task's message as a job, or respond to a remote control command."""
        # Celery passes on each option that it does not know. AMQP drops those that are objects.
        all_properties = message["properties"].items()
        properties = {key: value for key, value in all_properties if _is_json_serializable(value)}
        del properties["delivery_info"]
        broker_message = Message(
            headers=message["headers"],
            properties=properties,
            delivery_info={"exchange": exchange, "routing_key": routing_key},
            content_type=message["content-type"],
            content_encoding=message["content-encoding"],
            body=message["body"],
        )
        # Only the message of a task has both of these headers.
        if {"task", "id"} <= broker_message.headers.keys():
            queues = self._route_to_queues(exchange, routing_key) if exchange else [routing_key]
            for queue in queues:
                publish(broker_message, queue, self._options)
        elif exchange.endswith(_CONTROL_EXCHANGE_SUFFIX):
            self._handle_control_message(broker_message)
        # Celery's monitoring events are dropped silently, because a system check warns of that.
        elif exchange != primary_celery_app().conf.event_exchange:
            raise UsageError("backwave:// only accepts task messages in task_protocol 2")

    def _route_to_queues(self, exchange: str, routing_key: str) -> list[str]:
        """Declare the queues, as a worker would, and return those that a routing key leads to."""
        for queue in tuple(primary_celery_app().amqp.queues.values()):
            queue(self).declare()
        if self.typeof(exchange).type == "fanout":
            raise UsageError(f"backwave:// cannot broadcast a task to all workers: {exchange!r}")
        queue_names = sorted(self._lookup(exchange, routing_key))
        if not queue_names:
            raise UsageError(f"no queue is bound to exchange {exchange!r} by {routing_key!r}")
        return queue_names

    def _handle_control_message(self, broker_message: Message) -> None:
        """Store a project's own command for all workers, or answer one of Celery's right here.

        The answers go into ``_control_replies``, where Celery then reads them as if workers had
        sent them.
        """
        command = broker_message.to_kombu_message([str(broker_message.content_type)]).payload
        if call_outside_event_loop(
            partial(broadcasts.is_custom_control_command, command["method"])
        ):
            call_outside_event_loop(
                partial(broadcasts.broadcast_control_command, broker_message, command)
            )
            return
        replies = call_outside_event_loop(partial(control.run_control_command, command))
        serializer = serialization.registry.type_to_name[broker_message.content_type]
        for reply in replies:
            content_type, encoding, body = serialization.dumps(reply, serializer)
            headers = {"ticket": command["ticket"]}
            message = self.prepare_message(body, None, content_type, encoding, headers)
            reply_to = command["reply_to"]
            self._inplace_augment_message(message, reply_to["exchange"], reply_to["routing_key"])
            _control_replies.setdefault(
                f"{reply_to['routing_key']}.{reply_to['exchange']}", deque()
            ).append(message)

    def basic_consume(self, queue: str, *args: Any, **kwargs: Any) -> None:
        """Listen for replies to remote control.

        Raises ``UsageError`` for any other queue.
        """
        if ".reply." not in queue:
            raise UsageError("nothing can consume from backwave://: run manage.py runpumps")
        super().basic_consume(queue, *args, **kwargs)

    def queue_declare(self, queue: str = "", passive: bool = False, **kwargs: Any) -> Any:  # noqa: FBT001, FBT002 - Kombu's
        """Declare a queue, and return how many tasks are due in it."""
        # Kombu passes ``nowait`` when it declares a queue to publish to, and needs no count then.
        count = 0 if "nowait" in kwargs and not passive else self._size(queue)
        return queue_declare_ok_t(queue or f"amq.gen-{uuid()}", count, 0)

    def _size(self, queue: str) -> int:
        return call_outside_event_loop(partial(control.count_due_tasks, queue))

    def _get(self, queue: str, timeout: float | None = None) -> dict[str, Any]:  # noqa: ARG002 - Kombu's
        if not _control_replies.get(queue):
            raise Empty
        return _control_replies[queue].popleft()

    def _purge(self, queue: str) -> int:
        return call_outside_event_loop(partial(control.purge, queue))

    def _delete(self, queue: str, *_args: object, **_kwargs: object) -> None:
        _control_replies.pop(queue, None)


class Transport(virtual.Transport):
    """The Kombu transport for ``backwave://``. It has no connection of its own."""

    Channel = Channel
    driver_type = driver_name = SCHEME
    default_connection_params: dict[str, object] = {}  # Kombu would warn of a missing host.

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        require_setting("CELERY_BROKER_URL")
        super().__init__(*args, **kwargs)

    def drain_events(self, connection: Any, timeout: float | None = None) -> None:  # noqa: ARG002 - Kombu's
        """Deliver one reply to a control command, or raise ``TimeoutError`` without waiting."""
        try:
            self.cycle.get(self._deliver)
        except Empty:
            raise TimeoutError from None
