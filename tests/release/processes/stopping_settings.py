"""The shop's settings, with a middleware that stops at one step until its process is killed."""

import os
import threading
from pathlib import Path

from testproject.settings import *  # noqa: F403 - a settings module
from testproject.settings import BACKWAVE
from tests.support.pool_types import apply_pool_type

BACKWAVE = {**BACKWAVE, "MIDDLEWARE": [f"{__name__}.stopping"]}
apply_pool_type(BACKWAVE)


def stop_at(step):
    if step == os.environ["STOP_AT"]:
        Path(os.environ["STOPPED"]).touch()
        threading.Event().wait()


def stopping(handler):
    from django.db import connection, transaction  # noqa: PLC0415 - Settings cannot import it.

    def watch(execute, sql, params, many, context):
        result = execute(sql, params, many, context)
        if "INSERT" in sql and "backwave_checkpoint" in sql:
            values = params.values() if isinstance(params, dict) else params
            for name in (each for each in values if isinstance(each, str)):
                stop_at(f"saving {name}")
                transaction.on_commit(lambda name=name: stop_at(f"saved {name}"))
        return result

    def run(ctx):
        if ctx.wire_name == "shop.ship" and os.environ["STOP_AT"] == "saved ctx.gather shipments":
            threading.Event().wait()  # It must not finish before the kill, or a step is skipped.
        with connection.execute_wrapper(watch):
            value = handler(ctx)
        stop_at(f"returned {ctx.wire_name}")
        return value

    return run
