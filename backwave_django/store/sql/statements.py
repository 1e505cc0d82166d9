"""The names of tables, and SQL texts in which they stand as ``{job}``, ``{lease}``, ...

A statement is written once. Where databases differ in a word, the text has a placeholder, like
``{skip_locked:alias}`` or ``{any:parameter}``, and ``backends`` has the word of each. Comments
after ``--`` are removed. Values are always parameters: ``%(name)s``.
"""

import re
from collections.abc import Callable, Iterable, Mapping
from typing import Any, ClassVar, Final, NamedTuple, overload
from uuid import UUID

from django.db import models

from backwave_django.core.lifecycle.outcomes import (
    ATTEMPT_USING_KINDS,
    FAILURE_KINDS,
    NOT_STARTED_KINDS,
    PROCESS_SURVIVED_KINDS,
)
from backwave_django.models import (
    AttemptCount,
    Bucket,
    Checkpoint,
    Dependency,
    FailureGroup,
    FormerPump,
    Job,
    Lease,
    Limit,
    OperatorAction,
    Outcome,
    Pump,
    Queue,
    Schedule,
    SettleQueue,
    Workflow,
)
from backwave_django.models.choices import FAILING_STATES, TERMINAL_STATES
from backwave_django.models.environment import Environment
from backwave_django.models.ledger import Ledger, LedgerEntry
from backwave_django.models.owner import ClosedOwner
from backwave_django.models.queue import (
    Counter,
    Hold,
    JobTypePause,
    LimitChange,
    ParkedJob,
    Reservation,
)
from backwave_django.models.retention import RetentionRule

#: A function of an executor and parameters, which returns the rows of a statement.
type StepwiseFunction = Callable[[Any, Mapping[str, Any]], list[Any]]


_MODELS_BY_PLACEHOLDER: Final[dict[str, type[models.Model]]] = {
    "job": Job,
    "lease": Lease,
    "checkpoint": Checkpoint,
    "outcome": Outcome,
    "failure": FailureGroup,
    "dependency": Dependency,
    "settle": SettleQueue,
    "workflow": Workflow,
    "pump": Pump,
    "former_pump": FormerPump,
    "environment": Environment,
    "queue": Queue,
    "type_pause": JobTypePause,
    "parked": ParkedJob,
    "limit": Limit,
    "limit_change": LimitChange,
    "counter": Counter,
    "bucket": Bucket,
    "hold": Hold,
    "reservation": Reservation,
    "action": OperatorAction,
    "schedule": Schedule,
    "ledger": Ledger,
    "ledger_entry": LedgerEntry,
    "retention_rule": RetentionRule,
    "closed_owner": ClosedOwner,
    "attempt_count": AttemptCount,
}
_TABLE_NAMES: Final[dict[str, object]] = {
    word: f'"{model._meta.db_table}"'  # noqa: SLF001 - the documented way to a table's name
    for word, model in _MODELS_BY_PLACEHOLDER.items()
}


def _sql_list(placeholders: Iterable[str]) -> str:
    return "(" + ", ".join(f"'{word}'" for word in placeholders) + ")"


#: Lists that are rules of the core, so that no statement has a copy of one.
_VALUE_LISTS: Final[dict[str, object]] = {
    # Spelled as in the model, because SQLite uses a partial index only if the statement repeats the
    # index's condition.
    "terminal": _sql_list(TERMINAL_STATES),
    "may_fail": _sql_list(FAILING_STATES),
    "spending": _sql_list(sorted(ATTEMPT_USING_KINDS)),
    "bodiless": _sql_list(sorted(NOT_STARTED_KINDS)),
    "failing": _sql_list(sorted(FAILURE_KINDS)),
    "survived": _sql_list(sorted(PROCESS_SURVIVED_KINDS)),
}
# Matches a whole line that is a comment, or a comment at the end of a line.
_SQL_COMMENT_PATTERN: Final = re.compile(r"^ *--.*\n| *--.*", re.MULTILINE)


class Dialect:
    """The SQL spellings and capabilities of one kind of database."""

    #: As Django calls it.
    name: ClassVar[str]
    #: The SQL for the placeholders ``{word}`` and ``{word:argument}`` in a statement.
    placeholders: ClassVar[Mapping[str, object]]
    #: Whether it knows LATERAL. Some statements have a second text without.
    has_lateral: ClassVar[bool] = False
    #: Whether it needs the ``stepwise`` forms of statements, as MySQL does. It has no RETURNING,
    #: limits recursion, and uses indexes poorly for row comparisons and correlated subqueries.
    is_stepwise: ClassVar[bool] = False
    #: The character that stands for the double quotes around names.
    quote: ClassVar[str] = '"'
    #: Whether a deadlock rolls back the whole transaction, with its savepoints.
    deadlock_ends_transaction: ClassVar[bool] = False
    #: Whether ``{now}`` is its clock, in the form in which times are kept.
    has_sql_clock: ClassVar[bool] = False
    #: Whether claims may start reading an index behind its dead rows; see ``store.claim.floors``.
    uses_floors: ClassVar[bool] = False
    #: Whether one transaction at a time can write.
    has_one_writer: ClassVar[bool] = False
    #: Takes the only write lock, because a transaction that began by reading cannot wait for it
    #: later.
    take_write_lock: ClassVar[Statement[Any] | None] = None
    #: Sends a hint to other processes, on ``%(channel)s``.
    notify: ClassVar[Statement[Any] | None] = None
    #: Locks a limit ``key`` for this transaction, or raises a lock timeout after a moment.
    lock_limit_key_with_timeout: ClassVar[Statement[Any] | None] = None

    #: SQL that is false while a restore has yet to fill the table of the environment.
    environment_is_loaded: ClassVar[str] = "1 = 1"
    #: Forbids writing in the rest of a transaction. Empty where there is no such statement.
    read_only: ClassVar[str] = ""
    #: Lets a transaction see what others commit meanwhile, whatever the project or the server sets.
    read_committed: ClassVar[Statement[Any] | None] = None


class SqlPlaceholder:
    """One database's SQL for a placeholder ``{word:argument}``.

    The argument replaces ``?``.
    """

    def __init__(self, template: str) -> None:
        self._template = template

    def __format__(self, argument: str) -> str:
        return self._template.replace("?", argument)


class DeletePlaceholder(SqlPlaceholder):
    """The SQL placeholder ``{delete:table ids}``, which deletes the rows with the listed IDs."""

    def __format__(self, argument: str) -> str:
        short_name, ids = argument.split()
        return self._template.format(table=_TABLE_NAMES.get(short_name, short_name), ids=ids)


class _ColonParameters(dict[str, str]):
    """Turns ``%(name)s`` into ``:name``."""

    def __missing__(self, name: str) -> str:
        return f":{name}"


class _NumberedParameters(dict[str, str]):
    """Turns ``%(name)s`` into ``$1``, ``$2``, ..., the same name into the same number."""

    def __missing__(self, name: str) -> str:
        self[name] = number = f"${len(self) + 1}"
        return number


class RenderedSql(NamedTuple):
    """A statement's SQL for one database, in the parameter style of each driver.

    ``named`` has ``%(name)s``, for Django's cursors. ``colons`` has ``:name``, for sqlite3.
    ``numbered`` has ``$1``, for PostgreSQL's own protocol, in the order of ``names``.
    """

    named: str
    colons: str
    numbered: bytes
    names: tuple[str, ...]


class IdRow(NamedTuple):
    """A result row with only the ID of a job or a lease."""

    id: UUID


class Statement[R: tuple[Any, ...]]:
    """One SQL text for all databases.

    ``rows`` is a named tuple for the result, with the columns' names as its fields. Without it,
    rows are plain tuples. ``without_lateral`` is the same statement for a database that knows no
    LATERAL. ``stepwise`` is another text, or a function that runs several statements, for a
    database that ``is_stepwise``.
    """

    __slots__ = ("_rendered", "_stepwise", "_without_lateral", "rows", "steps", "text")

    @overload
    def __init__(
        self: Statement[tuple[Any, ...]],
        text: str,
        *,
        without_lateral: str | None = None,
        stepwise: str | StepwiseFunction | None = None,
    ) -> None: ...

    @overload
    def __init__(
        self,
        text: str,
        rows: type[R],
        *,
        without_lateral: str | None = None,
        stepwise: str | StepwiseFunction | None = None,
    ) -> None: ...

    def __init__(
        self,
        text: str,
        rows: type[Any] = tuple,
        *,
        without_lateral: str | None = None,
        stepwise: str | StepwiseFunction | None = None,
    ) -> None:
        self.text = text
        self.rows = rows
        self.steps = stepwise if callable(stepwise) else None
        self._without_lateral = without_lateral or text
        self._stepwise = stepwise if isinstance(stepwise, str) else self._without_lateral
        self._rendered: dict[Dialect, RenderedSql] = {}

    def render(self, database: Dialect) -> RenderedSql:
        """Return the statement's SQL for ``database``, with its placeholders filled in."""
        rendered = self._rendered.get(database)
        if rendered is None:
            fallback = self._stepwise if database.is_stepwise else self._without_lateral
            text = self.text if database.has_lateral else fallback
            rendered = self._rendered[database] = render_sql(text, database)
        return rendered


def fill_sql(text: str, /, **parts: str) -> str:
    """Fill in the placeholders that only this text has, and leave the others for its database."""
    for name, part in parts.items():
        assert f"{{{name}}}" in text, f"the SQL has no placeholder {name}"
        text = text.replace(f"{{{name}}}", part)
    return text


def render_sql(text: str, database: Dialect) -> RenderedSql:
    """Fill in the placeholders of an SQL text for ``database``."""
    uncommented = _SQL_COMMENT_PATTERN.sub("", text)
    loaded = {"environment_is_loaded": database.environment_is_loaded}
    named = uncommented.format_map(
        {**_TABLE_NAMES, **_VALUE_LISTS, **loaded, **database.placeholders}
    ).strip()
    named = named.replace('"', database.quote)
    numbers = _NumberedParameters()
    # Formatting with ``%`` looks up each parameter's name, so ``numbers`` also collects the names.
    numbered = (named % numbers).encode()
    return RenderedSql(named, named % _ColonParameters(), numbered, tuple(numbers))


def quoted_table_name(short_name: str) -> str:
    """Return the quoted name of the table that a short name such as ``job`` stands for."""
    return str(_TABLE_NAMES[short_name])
