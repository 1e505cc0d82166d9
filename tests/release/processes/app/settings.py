"""The shop's settings, with one worker group whose settings come from the environment.

``FIELD_SETTINGS`` is a JSON object of group settings, ``FIELD_BACKWAVE`` one of top-level settings,
``FIELD_APPS`` a list of further apps, with commas between them, ``FIELD_POOL`` the options of
Django's connection pool.
"""

import json
import os
import threading
import time

from testproject.settings import *  # noqa: F403 - the shop's settings, but for what follows
from testproject.settings import DATABASES
from testproject.settings import INSTALLED_APPS as SHOP_APPS
from tests.support.pool_types import apply_pool_type

if "faketime" in os.environ.get("LD_PRELOAD", ""):
    # While libfaketime 0.9.10 spares the monotonic clock, each sleep fails with EINVAL.
    # ``Popen.wait`` sleeps when a worker waits for its fork server.
    time.sleep = threading.Event().wait  # noqa: TID251 - replaced, not called

if "FIELD_POOL" in os.environ:
    DATABASES["default"].setdefault("OPTIONS", {})["pool"] = json.loads(os.environ["FIELD_POOL"])

MORE_APPS = [name for name in os.environ.get("FIELD_APPS", "").split(",") if name]
INSTALLED_APPS = [*SHOP_APPS, "tests.release.processes.app", *MORE_APPS]

BACKWAVE = {
    "GROUPS": {
        "field": {
            "QUEUES": ["default"],
            "POOL_SIZE": 4,
            "POLL_INTERVAL": 0.2,
            **json.loads(os.environ.get("FIELD_SETTINGS", "{}")),
        },
        "other": {"QUEUES": ["other", "critical", "mail"], "POOL_SIZE": 1, "POLL_INTERVAL": 0.2},
    },
    **json.loads(os.environ.get("FIELD_BACKWAVE", "{}")),
}
apply_pool_type(BACKWAVE)
# Some tests start a worker for only some of the queues.
SILENCED_SYSTEM_CHECKS = [*globals().get("SILENCED_SYSTEM_CHECKS", ()), "backwave.W001"]
