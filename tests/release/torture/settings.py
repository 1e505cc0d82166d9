"""The shop's settings with worker groups that differ in how they serve the same queues."""

import os
from typing import Any

from testproject.settings import *  # noqa: F403 - the shop's settings, but for what follows
from testproject.settings import DATABASES
from testproject.settings import INSTALLED_APPS as SHOP_APPS
from tests.support.pool_types import apply_pool_type

INSTALLED_APPS = [*SHOP_APPS, "tests.release.torture"]
SILENCED_SYSTEM_CHECKS = ["backwave.W001"]  # No job of the shop is enqueued here.

_SHORT: dict[str, Any] = {
    "LEASE_DURATION": 2,
    "HEARTBEAT_INTERVAL": 0.5,
    "MAINTENANCE_INTERVAL": 0.5,
    "POLL_INTERVAL": 0.2,
    "SHUTDOWN_TIMEOUT": 4,
    "RETRY": {"MAX_ATTEMPTS": 4, "INITIAL": 0.2, "MAXIMUM": 1},
}

_GROUPS: dict[str, Any] = {
    "strict": {"QUEUES": ["plain", "capped", "swing", "keyed"], "POOL_SIZE": 2, **_SHORT},
    "weighted": {
        "QUEUES": {"plain": 3, "capped": 1, "swing": 1, "keyed": 1, "lazy": 1},
        "POOL_SIZE": 8,
        "CONNECTIONS": "new_session",
        **_SHORT,
    },
    "twin": {
        "QUEUES": ["lazy", "keyed", "capped", "swing", "plain"],
        "POOL_SIZE": 3,
        "PUMPS": 2,
        **_SHORT,
    },
}

if DATABASES["default"]["ENGINE"].endswith("postgresql"):
    # With this many queues, a pump looks only at those with notifications between its polls.
    _GROUPS["twin"]["QUEUES"] += [f"empty-{number}" for number in range(200)]

_TOP: dict[str, Any] = {"GROUPS": _GROUPS, "UNROUTABLE_GRACE": 1}
for _group in _GROUPS.values():
    _group.setdefault("CONNECTIONS", os.environ.get("TORTURE_CONNECTIONS", "fresh"))
if os.environ.get("TORTURE_POOLER") == "session":
    _TOP["DIRECT_DATABASE"] = "default"
elif os.environ.get("TORTURE_POOLER") == "transaction":
    DATABASES["default"]["DISABLE_SERVER_SIDE_CURSORS"] = True
    _TOP["HINTS"] = False
BACKWAVE = _TOP
apply_pool_type(BACKWAVE)
