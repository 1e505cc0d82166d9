"""New rows of jobs on MySQL and MariaDB.

The jobs of a batch mostly differ in their IDs and arguments alone. So a statement has one parameter
for each value that its rows share, where ``executemany`` would convert and escape it for each row.
``JSON_TABLE`` would save that too, but it is slower from about 1 KB of arguments on.
"""

from collections.abc import Iterator, Sequence
from functools import lru_cache
from typing import Any, Final

from backwave_django.store.insert import NewRow, collect_columns, find_varying_columns
from backwave_django.store.job_columns import with_default_sql
from backwave_django.store.sql.executor import Executor
from backwave_django.store.sql.statements import Statement

# These two keep a statement far below the server's ``max_allowed_packet``.
_MAX_ROWS: Final = 250
#: The characters of arguments and tags. All other columns are short.
_MAX_TEXT_LENGTH: Final = 65_536
#: The columns that cannot be NULL, with their values for jobs that give none.
_DEFAULTS_SQL: Final = {"share": "''", "pending_parents": "0", "run": "0", "spent": "0"}


def insert_rows(executor: Executor, rows: Sequence[NewRow]) -> None:
    """Insert jobs in their order. That may take several statements."""
    for chunk in _split_into_chunks(rows):
        columns = collect_columns(chunk)
        varying = find_varying_columns(columns)
        parameters = dict(chunk[0])
        for name in varying:
            for number, value in enumerate(columns[name]):
                parameters[f"{name}_{number}"] = value
        executor.execute(_build_insert(tuple(columns), varying, len(chunk)), parameters)


def _split_into_chunks(rows: Sequence[NewRow]) -> Iterator[list[NewRow]]:
    """Yield the rows of each statement. A job that is too large gets a statement of its own."""
    chunk: list[NewRow] = []
    chunk_length = 0
    for row in rows:
        length = len(row["payload"]) + len(row["tags"])
        if chunk and (len(chunk) == _MAX_ROWS or chunk_length + length > _MAX_TEXT_LENGTH):
            yield chunk
            chunk = []
            chunk_length = 0
        chunk.append(row)
        chunk_length += length
    if chunk:
        yield chunk


@lru_cache(maxsize=32)
def _build_insert(columns: tuple[str, ...], varying: tuple[str, ...], count: int) -> Statement[Any]:
    """Return the INSERT for ``count`` jobs.

    A ``varying`` column has a parameter for each row, such as ``id_0``. The others have only one.
    """
    values = _DEFAULTS_SQL | {name: f"%({name})s" for name in columns}
    for name in varying:
        values[name] = with_default_sql(name, f"%({name}_{{number}})s")
    row_sql = f"({', '.join(values.values())})"
    rows_sql = ",".join(row_sql.format(number=number) for number in range(count))
    return Statement(f"INSERT INTO {{job}} ({', '.join(values)}) VALUES {rows_sql}")  # noqa: S608 - names of columns
