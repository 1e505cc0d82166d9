"""What settles and cancels finds edges and jobs by their keys, however many there are."""

from typing import Any

import pytest
from django.db import connection

from backwave_django.core.lifecycle.states import Cause
from backwave_django.store import PumpStore
from backwave_django.store.endings.failure_groups import (
    _SELECT_KNOWN_FAILURES,
    _SELECT_RECENT_SUCCESS,
)
from backwave_django.store.endings.finish import (
    _FINISH_JOBS,
    _INSERT_OUTCOMES,
    Ending,
    _build_parameters,
)
from backwave_django.store.endings.settle_queue import _QUEUE_PARENTS_WITH_OPEN_EDGES
from backwave_django.store.endings.settling import (
    _DECREMENT_PENDING_PARENTS,
    _MARK_EDGES_SETTLED,
    _SCHEDULE_CHILDREN,
    _TRY_LOCK_CHILDREN,
    _TRY_LOCK_PARENTS,
    SELECT_OPEN_EDGES,
)
from backwave_django.store.endings.sweep import SELECT_AWAITED_PARENTS
from backwave_django.store.operators.descendants import (
    SELECT_CANCELLED_DESCENDANTS,
    SELECT_WAITING_DESCENDANTS,
)
from backwave_django.store.report.portable import TRY_LOCK_LEASES_AND_JOBS
from backwave_django.store.sql.statements import Statement
from tests.support.builders import T0, uid
from tests.support.store.plans import kept_plan, sqlite_steps, unbounded

JOBS = [uid(1), uid(2)]
(CANCELLED,) = _build_parameters(dict.fromkeys(JOBS, Ending.cancellation(Cause.OPERATOR)), now=T0)
STATEMENTS: dict[str, tuple[Statement[Any], dict[str, object]]] = {
    "edges": (SELECT_OPEN_EDGES, {"parents": JOBS, "limit": 1_001}),
    "children": (_TRY_LOCK_CHILDREN, {"children": JOBS}),
    "failed parents": (_TRY_LOCK_PARENTS, {"parents": JOBS}),
    "parents": (SELECT_AWAITED_PARENTS, {"after": uid(1), "limit": 500}),
    "waiting dependents": (SELECT_WAITING_DESCENDANTS, {"jobs": JOBS}),
    "dependents": (SELECT_CANCELLED_DESCENDANTS, {"jobs": JOBS, "trial": "trial"}),
    "marks": (_MARK_EDGES_SETTLED, {"edges": [1, 2]}),
    "counts": (_DECREMENT_PENDING_PARENTS, {"jobs": JOBS, "settled": 1}),
    "releases": (_SCHEDULE_CHILDREN, {"jobs": JOBS, "due": T0}),
    "queue": (_QUEUE_PARENTS_WITH_OPEN_EDGES, {"parents": JOBS}),
    "cancels": (_FINISH_JOBS, CANCELLED),
    "failures": (_SELECT_KNOWN_FAILURES, {"jobs": JOBS, "fingerprints": ["ab12", "cd34"]}),
    "successes": (_SELECT_RECENT_SUCCESS, {"wire_name": "shop.pack", "last_at": T0}),
    "history": (_INSERT_OUTCOMES, CANCELLED),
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


@pytest.mark.database("postgresql")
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


@pytest.mark.database("sqlite")
@pytest.mark.parametrize(
    ("statement", "index"),
    [
        (SELECT_OPEN_EDGES, "backwave_dependency_open"),
        (_QUEUE_PARENTS_WITH_OPEN_EDGES, "backwave_dependency_open"),
        (TRY_LOCK_LEASES_AND_JOBS, "backwave_dependency_open"),
    ],
    ids=["edges", "queue", "report"],
)
def test_sqlite_enters_edges_by_their_parents(
    store: PumpStore, statement: Statement[Any], index: str
) -> None:
    steps = sqlite_steps(store, statement)
    assert any(f"INDEX {index} (parent_id=?" in step for step in steps), steps


@pytest.mark.database("sqlite")
def test_sqlite_finds_the_dependents_of_a_requeue_by_keys(store: PumpStore) -> None:
    steps = sqlite_steps(store, SELECT_CANCELLED_DESCENDANTS)
    assert not {"SCAN j", "SCAN d", "SCAN c"} & {step[:6] for step in steps if "json" not in step}
