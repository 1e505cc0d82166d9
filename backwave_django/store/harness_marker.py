"""Records in the database that a test has opened a harness.

The marker is a dummy row in the table of former pumps. It disappears with the test's other rows, so
a harness that finds no marker knows that it is the first one of its test.
"""

from typing import Final

from backwave_django.core.bounds import UNTIL_RESUMED
from backwave_django.jobs.ids import new_id
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement
from backwave_django.store.sql.steps import insert_ignoring_duplicate

#: A marker that an earlier run has left in a kept database has another ID.
_MARKER_ID: Final = new_id()
_INSERT_SQL: Final = """
INSERT INTO {former_pump} (id, "group", hostname, pid, seen_at)
VALUES (%(id)s, 'harness', 'harness', 0, %(seen_at)s)
"""
_INSERT_MARKER: Final = Statement(
    _INSERT_SQL + "{or_nothing:id}", stepwise=insert_ignoring_duplicate(_INSERT_SQL)
)


def mark_harness_opened(session: Session) -> bool:
    """Record that a harness is open, and return whether it is the first one of this test."""
    # No page lists former pumps, and with this date none is purged.
    row = {"id": _MARKER_ID, "seen_at": UNTIL_RESUMED}
    return session.executor.execute(_INSERT_MARKER, row) > 0
