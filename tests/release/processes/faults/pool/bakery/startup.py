"""What the bakery does when a process starts. Files in ``BAKERY_FOLDER`` let a test change that.

- ``hold-import`` and ``hold-services`` keep a process for jobs at that stage while they exist.
- ``break-import`` and ``break-services`` make that stage fail there.
"""

import ctypes
import os
import signal
import socket
import sys
import threading
from contextvars import ContextVar
from functools import cache
from pathlib import Path

import sentry_sdk
from django.core import checks
from django.db import connections
from django.utils import timezone, translation

from tests.release.processes.faults.pausing import sleep_for

BRANCH = ContextVar("branch", default="none")
CHECKED = []
CLIENTS = []
MODEL_THREAD = "bakery-model"


def pass_stage(stage):
    if "--forkserver-of" not in sys.argv:
        return
    folder = Path(os.environ["BAKERY_FOLDER"])
    (folder / f"{os.getpid()}.{stage}").touch()
    while (folder / f"hold-{stage}").exists():
        sleep_for(0.02)
    if (folder / f"break-{stage}").exists():
        raise OSError("the address is already in use")


@cache
def load_model():
    """Start a thread that Python doesn't know of, as Polars and OpenMP do."""
    libc, thread = ctypes.CDLL(None), ctypes.c_ulong()
    libc.pthread_create(ctypes.byref(thread), None, libc.pause, None)
    libc.pthread_setname_np(thread, MODEL_THREAD.encode())


def on_import():
    sys.stdout.write("<bakery is imported>")
    sentry_sdk.init(default_integrations=False)
    signal.signal(signal.SIGCHLD, note_ended_program)
    pass_stage("import")
    if os.environ.get("BAKERY_MODEL_AT_IMPORT"):
        load_model()
    if port := os.environ.get("BAKERY_CACHE_PORT"):
        CLIENTS.append(socket.create_connection(("127.0.0.1", int(port))))
    if port := os.environ.get("BAKERY_WARM_UP_PORT"):
        threading.Thread(target=warm_up, args=[int(port)], daemon=True).start()
    checks.register(note_check)


def warm_up(port):
    """Open a shared connection and end, but only once the fork server has begun to serve."""
    main_thread = threading.main_thread().ident
    while "--forkserver-of" in sys.argv and not is_selecting(main_thread):
        sleep_for(0.01)
    CLIENTS.append(socket.create_connection(("127.0.0.1", port)))


def is_selecting(thread):
    return sys._current_frames()[thread].f_code.co_name == "select"


def note_check(**_):
    CHECKED.append(True)
    return []


def note_ended_program(*_):
    """Stand for a project's own handler."""


def register_services(registry):
    pass_stage("services")
    load_model()
    translation.activate("fr")
    timezone.activate("Europe/Paris")
    BRANCH.set("paris")
    sentry_sdk.set_tag("branch", "paris")
    if os.environ.get("BAKERY_ARCHIVE"):
        connections.settings["archive"] = {**connections.settings["default"]}
    registry.register_value(bytes, b"x" * 2**20 * int(os.environ.get("BAKERY_MEGABYTES", "0")))
