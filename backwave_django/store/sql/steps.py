"""Helpers that run several statements on MySQL where other databases need only one."""

import re
from collections.abc import Iterable, Iterator, Mapping
from contextlib import nullcontext
from copy import copy
from functools import cache
from typing import Any
from uuid import UUID

from backwave_django.core.bounds import MAX_BATCH
from backwave_django.store.sql.executor import Executor
from backwave_django.store.sql.faults import database_errors, is_unique_violation
from backwave_django.store.sql.statements import IdRow, Statement, StepwiseFunction


def chain_statements(*texts: str, rows: type[Any] = tuple) -> StepwiseFunction:
    """Return a function that runs the SQL ``texts`` in order, in one transaction.

    Each SELECT passes its first column to the later statements, as the list parameter ``found``. If
    a SELECT finds nothing, the function stops. It returns the rows of the last SELECT that ran.
    """
    last_select = max(index for index, text in enumerate(texts) if _is_select(text))
    steps = [
        Statement(text, rows if index == last_select else tuple) for index, text in enumerate(texts)
    ]

    def run(executor: Executor, parameters: Mapping[str, Any]) -> list[Any]:
        selected: list[Any] = []
        with nullcontext() if executor.in_transaction else executor.transaction():
            for step in steps:
                step_parameters = {**parameters, "found": [row[0] for row in selected]}
                if not _is_select(step.text):
                    executor.execute(step, step_parameters)
                elif not (selected := executor.fetch(step, step_parameters)):
                    break
        return selected

    return run


def _is_select(text: str) -> bool:
    return text.lstrip().startswith("SELECT")


def chunked_statement(text: str, rows: type[Any] = tuple, **forms: Any) -> Statement[Any]:
    """Return a ``Statement`` that MySQL runs once for each ``MAX_BATCH`` items of its lists.

    The server ends a connection that sends more than ``max_allowed_packet``, and it scans a whole
    index for a long list. The statement must treat each item independently of the others. The
    chunks are atomic only if the caller has opened a transaction.
    """
    statement = Statement(text, rows, **forms)
    is_select = _is_select(text)

    def run(executor: Executor, parameters: Mapping[str, Any]) -> list[Any]:
        lists = {name: value for name, value in parameters.items() if isinstance(value, list)}
        results: list[Any] = []
        for start in range(0, max(map(len, lists.values())), MAX_BATCH):
            chunk = {
                **parameters,
                **{name: lists[name][start : start + MAX_BATCH] for name in lists},
            }
            if is_select:
                results += executor.fetch(statement, chunk)
            else:
                # One empty row for each changed row lets the caller count them.
                results += [()] * executor.execute(statement, chunk)
        return results

    chunked = copy(statement)
    chunked.steps = run
    return chunked


def lock_by_ids_sql(
    table: str,
    *,
    among: str = "found",
    lock_mode: str = "skip_locked",
    columns: str = "",
    extra_condition: str = "",
) -> str:
    """Return a SELECT that locks the rows whose IDs are in the list ``among``, by primary key.

    ``extra_condition`` is a further condition, in which the table is called ``t``. A lock through
    another index would hold that index's entry while the row is skipped or waited for. The
    transaction that has the row needs that entry too, and would wait or deadlock.
    """
    if table == "job" and not extra_condition:
        # For the ID alone, MySQL scans a small table, and waits for rows that are not in the list.
        # This condition is always true, but makes the query need a column other than the ID.
        extra_condition = "AND t.run >= 0"
    return (
        f"SELECT t.id{columns} FROM {{{table}}} t{{index:PRIMARY}}"  # noqa: S608 - constants
        f" WHERE t.id {{any:{among}}} {extra_condition} ORDER BY t.id {{{lock_mode}:t}}"
    )


def delete_found_ids_sql(table: str) -> str:
    """Return the SQL that deletes the rows whose IDs an earlier SELECT put in ``found``."""
    return f"{{delete:{table} found}}"


def delete_where(table: str, condition: str, *, extra_condition: str = "") -> Statement[Any]:
    """Return a DELETE of the rows that meet ``condition``.

    On MySQL, it selects the IDs first, so that it locks only the rows that it deletes.
    ``extra_condition`` is the part of the condition that others may change meanwhile, with the
    table called ``t``.
    """
    lock = []
    if extra_condition:
        lock.append(lock_by_ids_sql(table, extra_condition=f"AND {extra_condition}"))
    select = f"SELECT id FROM {{{table}}} WHERE {condition}"  # noqa: S608 - constants
    steps = chain_statements(select, *lock, delete_found_ids_sql(table))
    return Statement(f"DELETE FROM {{{table}}} WHERE {condition}", stepwise=steps)  # noqa: S608 - constants


def select_for_each_item(
    name: str, text: str, rows: type[Any], *, fields: tuple[str, ...] = ()
) -> StepwiseFunction:
    """Return a function that runs a SELECT for each item of the list ``name``, as one UNION.

    The item is ``%(value)s``. With ``fields``, items are tuples, and these name their parts.
    """
    names = fields or ("value",)

    @cache
    def statement(count: int) -> Statement[Any]:
        # Each copy of the SELECT gets its own parameters: ``%(value)s`` becomes ``%(value_0)s``,
        # and so on.
        item_parameter = re.compile(rf"%\(({'|'.join(names)})\)s")
        parts = (item_parameter.sub(rf"%(\g<1>_{index})s", text) for index in range(count))
        return Statement("(" + ") UNION ALL (".join(parts) + ")", rows)

    def run(executor: Executor, parameters: Mapping[str, Any]) -> list[Any]:
        values = {
            f"{field}_{index}": value
            for index, item in enumerate(parameters[name])
            for field, value in zip(names, item if fields else [item], strict=True)
        }
        count = len(parameters[name])
        return executor.fetch(statement(count), {**parameters, **values}) if count else []

    return run


def insert_ignoring_duplicate(insert: str) -> StepwiseFunction:
    """Return a function that runs ``insert``, and returns one row, or none for a duplicate."""
    statement = Statement(insert)

    def run(executor: Executor, parameters: Mapping[str, Any]) -> list[Any]:
        try:
            executor.execute(statement, parameters)
        except database_errors() as error:
            if not is_unique_violation(error):
                raise
            return []
        return [()]

    return run


def find_reachable_jobs(
    executor: Executor, step: Statement[IdRow], start: Iterable[UUID], **parameters: object
) -> set[UUID]:
    """Return all jobs reached from ``start`` by repeating the query ``step`` on its results."""
    visited: set[UUID] = set()
    frontier = set(start)
    while frontier:
        frontier = {
            row.id for row in executor.fetch(step, parameters | {"jobs": list(frontier)})
        } - visited
        visited |= frontier
    return visited


class SkipScan[R: tuple[Any, ...]]:
    """Reads the first job of each group in an index, and skips the rest of the group.

    ``select`` must end with its WHERE clause, and call the table ``j``. The index columns ``by``
    define a group, and ``then`` are the next index columns. If ``select`` compares one of these
    columns to a constant, the database sorts instead. Each statement reads ``page`` entries, so
    that small groups share a round trip.
    """

    def __init__(
        self,
        select: str,
        rows: type[R],
        *,
        by: tuple[str, ...],
        then: tuple[str, ...],
        page: int = 32,
    ) -> None:
        self._group_by = by
        self._page_size = page
        # For the columns a and b, this is "a > last_a OR a = last_a AND b > last_b". With the
        # shorter "(a, b) > (...)", MySQL would read all entries before the one that it wants.
        after_last_group = " OR ".join(
            " AND ".join(
                [
                    *(f"j.{name} = %(last_{name})s" for name in by[:index]),
                    f"j.{column} > %(last_{column})s",
                ]
            )
            for index, column in enumerate(by)
        )
        order = f" ORDER BY {', '.join(f'j.{name}' for name in (*by, *then))} LIMIT {page}"
        self._first_page = Statement(select + order, rows)
        self._next_page = Statement(f"{select} AND ({after_last_group}){order}", rows)

    def __call__(self, executor: Executor, parameters: Mapping[str, object]) -> Iterator[R]:
        """Yield each group's first row in index order, fetching further pages as needed."""
        statement = self._first_page
        last: dict[str, object] = {}
        while True:
            page = executor.fetch(statement, {**parameters, **last})
            for row in page:
                group = {f"last_{name}": getattr(row, name) for name in self._group_by}
                if group != last:
                    last = group
                    yield row
            if len(page) < self._page_size:
                return
            statement = self._next_page
