"""Counting the rows that the store's statements read."""

from contextlib import suppress
from typing import Any

from django.db import connection

from backwave_django.store import PumpStore, default_store
from backwave_django.store.sql.statements import Statement
from tests.support.store.plans import nodes


class Recorder:
    """Passes statements on to a store's executor, and keeps them."""

    def __init__(self, store: PumpStore) -> None:
        self._executor = store.executor
        self._fetch = store.executor.fetch
        self.kept: list[tuple[Statement[Any], Any]] = []

    def __enter__(self) -> Recorder:
        self._executor.fetch = self._record  # type: ignore[method-assign]  # it passes all on
        return self

    def __exit__(self, *_error: object) -> None:
        self._executor.fetch = self._fetch  # type: ignore[method-assign]  # as it was

    def _record(self, statement: Statement[Any], parameters: Any) -> list[Any]:
        self.kept.append((statement, dict(parameters)))
        return self._fetch(statement, parameters)


class _Undone(Exception):
    """Raised to roll back what an EXPLAIN has carried out."""


def analyzed_plan(
    store: PumpStore, statement: Statement[Any], parameters: Any
) -> list[dict[str, Any]]:
    """Carry out the statement and undo it. Return the nodes of its plan, with their row counts."""
    explain = Statement("EXPLAIN (ANALYZE, FORMAT JSON) " + statement.text)
    plans: list[Any] = []
    with suppress(_Undone), store.executor.transaction():
        plans += store.executor.fetch(explain, parameters)
        raise _Undone
    return list(nodes(plans[0][0][0]["Plan"]))


def visited(store: PumpStore, statement: Statement[Any], parameters: Any) -> int:
    """Return how many rows the statement reads when it is carried out once more."""
    return sum(map(_read, analyzed_plan(store, statement, parameters)))


def _read(node: dict[str, Any]) -> int:
    if "Relation Name" not in node or "Scan" not in node["Node Type"]:
        return 0
    rows = node["Actual Rows"] + node.get("Rows Removed by Filter", 0)
    return int(rows * node["Actual Loops"])


def analyze_beside(jobs: list[Any]) -> None:
    """Make PostgreSQL's statistics describe a table with these jobs, and then delete them."""
    with connection.cursor() as cursor:
        # While any transaction on the server is open, VACUUM FULL keeps the last test's dead rows.
        cursor.execute("TRUNCATE backwave_job CASCADE")
    default_store().enqueue(jobs)
    with connection.cursor() as cursor:
        cursor.execute("VACUUM FULL ANALYZE backwave_job")
        cursor.execute("DELETE FROM backwave_job")
