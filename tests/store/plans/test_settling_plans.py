"""What settles and cancels finds edges and jobs by their keys, however many there are."""

from typing import Any

import pytest
from django.db import connection

from backwave_django.store import PumpStore
from backwave_django.store.operators.requeue import CANCELLED_BELOW
from backwave_django.store.report.dependents import (
    _APPEND,
    _CANCEL,
    _CHILDREN,
    _COUNT,
    _MARK,
    _QUEUE_OPEN,
    _RELEASE,
    OPEN,
)
from backwave_django.store.report.failing import _FAILING, _WORKED
from backwave_django.store.report.portable import HELD
from backwave_django.store.sql.statements import Statement
from backwave_django.store.upkeep.deadlines import PARENTS
from tests.store.plans.test_plans import kept_plan, sqlite_steps, unbounded
from tests.support.builders import T0, uid

JOBS = [uid(1), uid(2)]
STATEMENTS: dict[str, tuple[Statement[Any], dict[str, object]]] = {
    "edges": (OPEN, {"parents": JOBS, "limit": 1_001}),
    "children": (_CHILDREN, {"children": JOBS}),
    "parents": (PARENTS, {"after": uid(1), "limit": 500}),
    "dependents": (CANCELLED_BELOW, {"jobs": JOBS, "trial": "trial"}),
    "marks": (_MARK, {"edges": [1, 2]}),
    "counts": (_COUNT, {"jobs": JOBS, "settled": 1}),
    "releases": (_RELEASE, {"jobs": JOBS, "due": T0}),
    "queue": (_QUEUE_OPEN, {"parents": JOBS}),
    "cancels": (_CANCEL, {"jobs": JOBS, "cause": "operator", "now": T0}),
    "failures": (_FAILING, {"jobs": JOBS, "fingerprints": ["ab12", "cd34"]}),
    "successes": (_WORKED, {"wire_name": "shop.pack", "last_at": T0}),
    "history": (_APPEND, {"jobs": JOBS, "cause": "operator", "now": T0}),
}


#: What the planner may find: tables that nobody has looked at, or that were looked at when empty,
#: at once or after rows came and went.
PASTS = {
    "unknown": (),
    "empty": ("VACUUM ANALYZE backwave_job, backwave_dependency, backwave_settlequeue",),
    "emptied": (
        """
        INSERT INTO backwave_dependency (parent_id, child_id, mode, settled)
        SELECT gen_random_uuid(), gen_random_uuid(), 'on_any', false FROM generate_series(1, 5000)
        """,
        "DELETE FROM backwave_dependency",
        "ANALYZE backwave_job, backwave_dependency, backwave_settlequeue",
    ),
}


@pytest.mark.vendor("postgresql")
@pytest.mark.parametrize("past", PASTS)
@pytest.mark.parametrize("name", STATEMENTS)
def test_settling_that_was_planned_over_empty_tables_reads_by_keys(
    store: PumpStore, name: str, past: str
) -> None:
    with connection.cursor() as cursor:
        for line in PASTS[past]:
            cursor.execute(line)
    statement, parameters = STATEMENTS[name]
    store.executor.execute(statement, parameters)
    found = kept_plan(store, statement)
    assert unbounded(found) == []
    entered = {node["Index Name"] for node in found if "Index Name" in node}
    assert (name in {"edges", "queue", "parents"}) == ("backwave_dependency_open" in entered)


@pytest.mark.vendor("sqlite")
@pytest.mark.parametrize(
    ("statement", "index"),
    [
        (OPEN, "backwave_dependency_open"),
        (_QUEUE_OPEN, "backwave_dependency_open"),
        (HELD, "backwave_dependency_open"),
    ],
    ids=["edges", "queue", "report"],
)
def test_sqlite_enters_edges_by_their_parents(
    store: PumpStore, statement: Statement[Any], index: str
) -> None:
    steps = sqlite_steps(store, statement)
    assert any(f"INDEX {index} (parent_id=?" in step for step in steps), steps


@pytest.mark.vendor("sqlite")
def test_sqlite_finds_the_dependents_of_a_requeue_by_keys(store: PumpStore) -> None:
    steps = sqlite_steps(store, CANCELLED_BELOW)
    assert not {"SCAN j", "SCAN d", "SCAN c"} & {step[:6] for step in steps if "json" not in step}
