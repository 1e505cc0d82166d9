"""Delivers the remote control commands that a project declares with ``@control_command``.

A command is a row in the sender's transaction. Each worker's main process polls for new rows, and
runs each once. Like Celery's, a worker that starts later does not get it.
"""

import secrets
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import timedelta
from typing import Any, Final

from celery.utils.collections import AttributeDict
from celery.worker import control
from django.db import connections
from kombu import serialization
from kombu.matcher import match
from kombu.utils import json as kombu_json

from backwave_django.celery_broker.messages import HOSTNAME, Message
from backwave_django.core.errors import UsageError
from backwave_django.jobs.declare.registry import registry
from backwave_django.logs import SafeLogger
from backwave_django.store import celery_results as tables

logger: Final = SafeLogger("backwave")

#: The key of a command's row is "command0", its time and a random part. Workers read the range
#: between these two bounds. Keys have no punctuation, so that range is the same in any collation.
_COMMAND_KEYS_START = "command0"
_COMMAND_KEYS_END = "command1"
_COMMAND_TTL: Final = timedelta(hours=1)
_POLL_INTERVAL_SECONDS: Final = 1.0


def is_custom_control_command(method: str) -> bool:
    """Return whether ``method`` is a remote control command of the project, not of Celery.

    ``Panel.data`` is Celery's registry of the handlers of both kinds. A name from Celery's own
    ``control`` module counts as Celery's, even if the project has registered another handler.
    """
    if method not in control.Panel.data:
        # A handler is registered when its module is imported. A worker imports the job modules
        # when it starts, but a process that only sends the command may not have done so yet.
        registry.load()
    handler = control.Panel.data.get(method)
    if handler is None:
        return False
    is_built_in = handler.__module__ == control.__name__ or hasattr(control, method)
    return not is_built_in


def broadcast_control_command(message: Message, command: dict[str, Any]) -> None:
    """Store a control command for all workers, in the table of Celery's results.

    ``command`` is the decoded body of ``message``. The row gets the encoded body, which each worker
    decodes again. Raises ``UsageError`` if the command asks for replies.
    """
    if "reply_to" in command:
        raise UsageError(
            f"backwave:// has no replies to your own command {command['method']!r}: "
            "send it with reply=False"
        )
    body = [message.body, message.content_type, message.content_encoding]
    name = f"{_COMMAND_KEYS_START}{time.time_ns():020}{secrets.token_hex(8)}"
    tables.write_value(name, kombu_json.dumps(body).encode(), is_final=True, keep_for=_COMMAND_TTL)


@contextmanager
def listen_for_commands(app: Any) -> Iterator[None]:
    """Run the project's control commands that arrive during the block, on a thread."""
    if not any(map(is_custom_control_command, tuple(control.Panel.data))):
        yield
        return
    # The commands that were sent before this worker started count as handled, so it skips them.
    handled_keys = set(tables.list_names_between(_COMMAND_KEYS_START, _COMMAND_KEYS_END))
    has_ended = threading.Event()

    def listen() -> None:
        while not has_ended.wait(_POLL_INTERVAL_SECONDS):
            try:
                _run_new_commands(app, handled_keys)
            except Exception:  # The project's handler has failed, or the database is down.
                logger.exception("remote control command failed")
                connections.close_all()  # The next poll must not reuse a broken connection.
        connections.close_all()

    thread = threading.Thread(target=listen, name="backwave-celery-commands", daemon=True)
    thread.start()
    try:
        yield
    finally:
        has_ended.set()
        # The wait is limited, so that a slow handler cannot hold up the worker's shutdown.
        thread.join(_POLL_INTERVAL_SECONDS)


def _run_new_commands(app: Any, handled_keys: set[str]) -> None:
    """Run this worker's commands that are not in ``handled_keys``, oldest first, and add them."""
    names = tables.list_names_between(_COMMAND_KEYS_START, _COMMAND_KEYS_END)
    # Forget the commands whose rows have been deleted.
    handled_keys.intersection_update(names)
    accepted = serialization.prepare_accept_content(app.conf.accept_content)
    new_commands = tables.read_stored_values([key for key in names if key not in handled_keys])
    for name, value in sorted(new_commands.items()):
        handled_keys.add(name)  # This comes first, so that a command that raises is not repeated.
        command = serialization.loads(*kombu_json.loads(value), accept=accepted)
        if is_addressed_to(HOSTNAME, command):
            # Celery passes each handler the worker's state. This worker has no Celery consumer.
            state = AttributeDict(app=app, hostname=HOSTNAME, consumer=None)
            control.Panel.data[command["method"]](state, **command["arguments"])


def is_addressed_to(worker: str, command: dict[str, Any]) -> bool:
    """Return whether a Celery control command is addressed to the worker with this name."""
    if command.get("destination"):
        return worker in command["destination"]
    return not command.get("pattern") or match(worker, command["pattern"], command.get("matcher"))
