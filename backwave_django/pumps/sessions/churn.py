"""Warns of *churn*: a busy worker that opens a new connection for each attempt.

Each connection that cannot be reused has an ``Obstacle``, whose texts go into the warning.
"""

import threading
import time
from enum import Enum
from typing import Final

from backwave_django.logs import SafeLogger

logger = SafeLogger("backwave.pump")

#: A worker is busy once it has discarded this many connections in a row, beyond one for each slot.
_BUSY_STREAK: Final = 30
#: A longer pause ends the streak.
_MAX_PAUSE_SECONDS: Final = 1.0
_SET_PERSISTENT: Final = 'set CONNECTIONS to "persistent" to reuse connections as Django does'


class Obstacle(Enum):
    """Why a connection is not reused, and what the team can do about that."""

    NEW_SESSION = "a new session is needed", None
    MYSQL = "MySQL and MariaDB sessions cannot be reset", _SET_PERSISTENT
    ENGINE = "a reset could undo what its ENGINE does in get_new_connection()", _SET_PERSISTENT
    POOLER = "its pooler may keep a session for each client", _SET_PERSISTENT
    PREPARED = "its pooler may lose prepared statements", f"if it keeps them, {_SET_PERSISTENT}"
    SETTINGS = "jobs change settings that its pooler may keep for each client", _SET_PERSISTENT
    FULL_POOLER = "its pooler is short of sessions", "enlarge that pool"
    UNVERIFIED_POOLER = (
        "the pump could not verify that its pooler is in session mode",
        "restart the worker when that pool has a spare session",
    )
    DRIVER = "Backwave cannot reuse its driver's connections", "use psycopg 3 or mysqlclient"
    CLOSED = (
        "jobs close their connections",
        "remove such calls, or set CONN_MAX_AGE if they use close_old_connections()",
    )
    PARAMETERS = "its connection parameters keep changing", "let only the password change"
    UNCLEAN = (
        "jobs fail, or leave transactions, cursors or other changes behind",
        "check them and your connection_created receivers",
    )

    def __init__(self, cause: str, remedy: str | None) -> None:
        self.cause = cause
        self.remedy = remedy


class ChurnWarning:
    """Warns once if the connections to an alias are discarded all the time. Thread-safe."""

    def __init__(self, alias: str) -> None:
        self._alias = alias
        self._lock = threading.Lock()
        self._streak = 0
        self._discarded_at = 0.0
        self._has_warned = False

    def note_reuse(self) -> None:
        """Record that an attempt has got a connection of an earlier one."""
        self._streak = 0

    def note_discard(self, obstacle: Obstacle, *, slots: int) -> None:
        """Record that a connection was closed instead of being reused."""
        with self._lock:
            if self._has_warned or obstacle.remedy is None:
                return
            previous_at, self._discarded_at = self._discarded_at, time.perf_counter()
            has_paused = self._discarded_at - previous_at > _MAX_PAUSE_SECONDS
            self._streak = 1 if has_paused else self._streak + 1
            if self._streak < _BUSY_STREAK + slots:
                return
            self._has_warned = True
        logger.warning(
            "each attempt opens a new connection to database %r, because %s; that slows down short "
            'jobs: %s, or set CONNECTIONS to "new_session" to accept the cost',
            self._alias,
            obstacle.cause,
            obstacle.remedy,
        )
