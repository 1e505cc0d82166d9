"""Adapts the commands of the program ``celery``, which imports this through an entry point.

Celery starts Django only for ``worker`` and ``beat``, but each command on ``backwave://`` needs it.
Commands of apps with another broker and backend stay as they are.
"""

from functools import wraps
from typing import Any, Final

import click
import django
from celery.bin.call import call
from celery.bin.control import control, inspect, status
from celery.bin.events import events
from celery.bin.graph import workers
from celery.bin.purge import purge
from celery.bin.result import result
from celery.bin.worker import worker

from backwave_django.celery_broker.apps import is_backwave_url

__all__ = ["inspect"]

_UNSUPPORTED_COMMANDS: Final = {
    worker: "celery worker cannot consume from backwave://. Run: python manage.py runpumps",
    events: "backwave:// has no events. Use the admin, or run: python manage.py backwave_status",
}


def _patch_cli_command(command: Any) -> None:
    callback = command.callback

    @wraps(callback)
    def run(*args: object, **kwargs: object) -> object:
        conf = click.get_current_context().obj.app.conf
        if command in _UNSUPPORTED_COMMANDS:
            if is_backwave_url(conf.broker_read_url):
                raise click.ClickException(_UNSUPPORTED_COMMANDS[command])
        elif is_backwave_url(conf.broker_write_url) or is_backwave_url(conf.result_backend):
            django.setup()
        return callback(*args, **kwargs)

    command.callback = run


for _command in (call, control, inspect, purge, result, status, workers, *_UNSUPPORTED_COMMANDS):
    _patch_cli_command(_command)
