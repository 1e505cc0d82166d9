"""Reading the plans of the store's statements."""

import re
from collections.abc import Iterator
from typing import Any

from django.db import connection

from backwave_django.store import PumpStore
from backwave_django.store.sql.statements import Statement

JOBS = "backwave_job"
GROWING = {JOBS, "backwave_lease", "backwave_dependency", "backwave_outcome"}
_SELECT_PREPARED = Statement(
    "SELECT statement, name, cardinality(parameter_types) FROM pg_prepared_statements"
)


def kept_plan(store: PumpStore, statement: Statement[Any]) -> list[dict[str, Any]]:
    """Return the nodes of the plan that this session made when it first ran the statement."""
    text = statement.render(store.database).numbered.decode()
    prepared = [row for row in store.executor.fetch(_SELECT_PREPARED, {}) if row[0] == text]
    assert prepared, f"this session has not run {text}"
    return _explain_prepared(store, *prepared[0][1:])


def kept_plans(store: PumpStore) -> dict[str, list[dict[str, Any]]]:
    """Return the plans of all statements on our tables that this session has run, by their SQL."""
    return {
        text: _explain_prepared(store, name, parameter_count)
        for text, name, parameter_count in store.executor.fetch(_SELECT_PREPARED, {})
        if "backwave_" in text
    }


def _explain_prepared(store: PumpStore, name: str, parameter_count: int) -> list[dict[str, Any]]:
    nothing = f"({', '.join(['NULL'] * parameter_count)})" if parameter_count else ""
    explain = Statement(f"EXPLAIN (FORMAT JSON) EXECUTE {name}{nothing}")
    ((found,),) = store.executor.fetch(explain, {})
    return list(nodes(found[0]["Plan"]))


def sqlite_steps(store: PumpStore, statement: Statement[Any]) -> list[str]:
    """Return the steps of SQLite's plan for a statement."""
    reading = statement.render(store.database)
    explain = Statement(f"EXPLAIN QUERY PLAN {reading.named}")
    return [row[3] for row in store.executor.fetch(explain, dict.fromkeys(reading.names, "[]"))]


def nodes(node: dict[str, Any]) -> Iterator[dict[str, Any]]:
    yield node
    for child in node.get("Plans", ()):
        yield from nodes(child)


def unbounded(found: list[dict[str, Any]]) -> list[str]:
    """Scans of a table that grows which no condition on an index or a row's address bounds."""
    return [
        f"{node['Node Type']} {node.get('Index Name', node['Relation Name'])}"
        for node in found
        if node.get("Relation Name") in GROWING
        and "Scan" in node["Node Type"]
        and not ("TID Cond" in node or _is_bounded_by_first_column(node))
    ]


def _is_bounded_by_first_column(scan: dict[str, Any]) -> bool:
    """Before version 18, PostgreSQL reads the whole index if its first column has no condition."""
    if "Index Cond" not in scan:
        return False
    with connection.cursor() as cursor:
        cursor.execute("SELECT pg_get_indexdef(%s::regclass, 1, false)", [scan["Index Name"]])
        return re.search(rf"\b{cursor.fetchone()[0]}\b", scan["Index Cond"]) is not None


def indexes(found: list[dict[str, Any]]) -> set[str]:
    return {
        node["Index Name"]
        for node in found
        if node.get("Relation Name") == JOBS and "Index Name" in node
    }
