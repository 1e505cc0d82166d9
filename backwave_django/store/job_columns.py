"""The columns that an insert writes, a debounce overwrites, and a restart or claim reads."""

from typing import Any, Final, NamedTuple, cast, get_type_hints

from backwave_django.core.lifecycle.job import LeasedJob, NewJob


class JobColumn(NamedTuple):
    """A column that an insert writes. ``sql_type`` is its type on PostgreSQL.

    A debounce overwrites it if it ``is_overwritten``, and a restart or a rerun copies it if it
    ``is_copied``.
    """

    sql_type: str
    is_overwritten: bool = False
    is_copied: bool = False


def _option(sql_type: str) -> JobColumn:
    """Return a column that describes the call, so that a debounce and a restart both take it."""
    return JobColumn(sql_type, is_overwritten=True, is_copied=True)


#: A new job's other columns are 0 or NULL.
JOB_COLUMNS: Final = {
    "id": JobColumn("uuid"),
    "wire_name": JobColumn("text", is_copied=True),
    "queue": _option("text"),
    "state": JobColumn("text"),
    "priority": _option("smallint"),
    "due_at": JobColumn("timestamptz"),
    "deadline": JobColumn("timestamptz"),
    "payload": _option("text"),
    "payload_version": _option("int"),
    "tags": _option("jsonb"),
    "limit_key": _option("text"),
    "share": _option("text"),
    # A schedule has one job for each time, so a copy keeps only the time.
    "schedule": JobColumn("text"),
    "scheduled_for": JobColumn("timestamptz", is_copied=True),
    "workflow": JobColumn("uuid"),
    "trace": JobColumn("text", is_overwritten=True),
    "own_retry": _option("text"),
    "own_attempts": _option("int"),
    "own_timeout_seconds": _option("float8"),
    "about": _option("text"),
    "created_at": JobColumn("timestamptz"),
    "unique_key": JobColumn("text", is_copied=True),
    "unique_live": JobColumn("text"),
    "if_duplicate": JobColumn("text"),
    "pending_parents": JobColumn("int"),
    "cause": JobColumn("text"),
    "terminal_at": JobColumn("timestamptz"),
}
#: The columns whose values come from the fields of ``NewJob`` with the same names.
FIELD_COLUMNS: Final = tuple(name for name in JOB_COLUMNS if name in NewJob.__struct_fields__)
#: The placeholders for types whose parameter needs a cast.
_CAST_PLACEHOLDERS: Final = {"timestamptz": "{instant:?}", "jsonb": "{json:?}"}


def parameter_sql(name: str) -> str:
    """Return the SQL for a column's value, which is the parameter of the same name."""
    value = _CAST_PLACEHOLDERS.get(JOB_COLUMNS[name].sql_type, "%(?)s").replace("?", name)
    return with_default_sql(name, value)


def with_default_sql(name: str, value: str) -> str:
    """Return ``value``, or an empty share in place of NULL, which that column does not take."""
    return f"COALESCE({value}, '')" if name == "share" else value


#: The assignments with which a debounce overwrites a job, apart from its due time.
OVERWRITE_COLUMNS_SQL: Final = ", ".join(
    f"{name} = {parameter_sql(name)}"
    for name, column in JOB_COLUMNS.items()
    if column.is_overwritten
)

_COPIED: Final = ["id", *(name for name, column in JOB_COLUMNS.items() if column.is_copied)]
#: The select list of what a restart copies from the job ``j``, and the class of its rows.
COPIED_COLUMNS_SQL: Final = ", ".join(
    f"{{text:j.{name}}} AS {name}" if JOB_COLUMNS[name].sql_type == "jsonb" else f"j.{name}"
    for name in _COPIED
)
CopiedJobRow: Final = cast("Any", NamedTuple)(
    "CopiedJobRow", [(name, get_type_hints(NewJob)[name]) for name in _COPIED]
)

#: The fields of ``LeasedJob`` that each way of leasing computes itself. The others are columns.
_LEASE_FIELDS: Final = (
    "lease_id",
    "job_id",
    "retry",
    "expires_at",
    "has_progressed",
    "is_exclusive",
)
#: The columns of the job ``j`` that a claim returns.
LEASED_COLUMNS_SQL: Final = ", ".join(
    f"j.{name}" for name in (*LeasedJob._fields, "unique_key") if name not in _LEASE_FIELDS
)
#: Whether the job ``j`` is exclusive whatever its limits; see ``core.lifecycle.exclusivity``.
RUNS_ALONE_SQL: Final = (
    "(j.unique_key IS NOT NULL OR j.schedule IS NOT NULL"
    " AND (SELECT s.no_overlap FROM {schedule} s WHERE s.name = j.schedule) IS TRUE)"
)


def leased_job_sql(**computed: str) -> str:
    """Return the select list of a ``LeasedJob``: the columns of ``j``, and ``computed`` fields."""
    values = {
        "job_id": "j.id",
        "tags": "{text:j.tags}",
        "interrupted": "COALESCE(j.interrupted, 0)",
        "blamed": "COALESCE(j.blamed, 0)",
        "has_progressed": "{false}",
        "is_exclusive": RUNS_ALONE_SQL,  # The claim's search adds the jobs under limits.
    } | computed
    return ", ".join(
        f"{values[name]} AS {name}" if name in values else f"j.{name}" for name in LeasedJob._fields
    )
