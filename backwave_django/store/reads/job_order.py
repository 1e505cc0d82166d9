"""Says how to filter and sort each list of jobs, so that an index serves it without sorting.

A list is shown as one or more segments; see ``pagination``. The scheduled jobs need two, because
those with and without a limit key are in different indexes.
"""

from collections.abc import Iterable, Sequence
from typing import Final

from django.db.models import BooleanField, Q
from django.db.models.expressions import RawSQL

from backwave_django.conf import get_config
from backwave_django.core.lifecycle.states import JobState
from backwave_django.models.choices import FAILING_STATES, TERMINAL_STATES
from backwave_django.store import load_database_backend
from backwave_django.store.reads.pagination import Segment
from backwave_django.store.sql.statements import render_sql


def _state_in_condition(states: Iterable[str]) -> Q:
    # The states are literals, because SQLite cannot match a partial index to bound values.
    state_list = ", ".join(f"'{state}'" for state in states)
    condition = f"backwave_job.state IN ({state_list})"
    return Q(RawSQL(condition, (), output_field=BooleanField()))  # noqa: S611 - constants


HAS_ENDED: Final = _state_in_condition(TERMINAL_STATES)
#: Jobs whose last attempt may have failed, and that no operator has dealt with.
MAY_HAVE_FAILURE: Final = _state_in_condition(FAILING_STATES)

START_ORDER_COLUMNS: Final = ("priority", "due_at", "id")
#: The indexes that find the few jobs of a filter or a search term, whatever their state. Each
#: must exist in all released schemas, because ``backwave_preflight`` runs before ``migrate``.
_MYSQL_FILTER_INDEXES: Final = (
    "PRIMARY",
    "backwave_job_about",
    "backwave_job_failing",
    "backwave_job_schedule_live",
    "backwave_job_type",
    "backwave_job_unique_last",
    "backwave_job_workflow",
)


def select_of_open_edges(column: str) -> RawSQL:
    """Return a subquery for a column of the dependencies that are not settled.

    The ORM's own condition misses SQLite's index if another version of Django has created that.
    """
    text = f"SELECT d.{column} FROM {{dependency}} d WHERE {{open:d}}"  # noqa: S608 - a column's name
    return RawSQL(render_sql(text, load_database_backend(get_config().database)).named, ())  # noqa: S611 - constants


def pagination_segments_for_state(
    state: JobState | None, *, in_one_queue: bool = False
) -> Sequence[Segment]:
    """Return how to page by index through the jobs in ``state``, or all jobs for ``None``.

    Pass ``in_one_queue`` if the jobs are filtered by queue. The conditions repeat those of the
    partial indexes exactly, because SQLite requires that.
    """
    if state is None or state is JobState.LEASED:
        condition = Q() if state is None else Q(state=state.value)
        return (Segment(columns=("id",), descending=True, condition=condition),)
    if state is JobState.AWAITING:
        condition = Q(state=state.value, pk__in=select_of_open_edges("child_id"))
        return (Segment(columns=("id",), descending=True, condition=condition),)
    if state is JobState.SCHEDULED:
        return _scheduled_job_segments(in_one_queue=in_one_queue)
    ended = HAS_ENDED & Q(state=state.value)
    return (Segment(columns=("terminal_at", "id"), descending=True, condition=ended),)


def _scheduled_job_segments(*, in_one_queue: bool) -> tuple[Segment, Segment]:
    """Return the segments of the scheduled jobs without a limit key, and of those with one."""
    # MariaDB sorts all rows if the order names a column that a condition keeps constant.
    queue = () if in_one_queue else ("queue",)
    keyed_columns = (*queue, "limit_key")
    keyed_index = "backwave_job_claim_keyed"
    if queue and load_database_backend(get_config().database).is_stepwise:
        # MySQL has no partial indexes. Only this one keeps the keyed jobs of all queues together.
        keyed_columns = ("limit_key", "queue")
        keyed_index = "backwave_job_claim"
    return (
        Segment(
            columns=(*queue, *START_ORDER_COLUMNS),
            condition=Q(state=JobState.SCHEDULED.value, limit_key__isnull=True),
            mysql_indexes=("backwave_job_claim", *_MYSQL_FILTER_INDEXES),
        ),
        Segment(
            columns=(*keyed_columns, *START_ORDER_COLUMNS),
            condition=Q(state=JobState.SCHEDULED.value, limit_key__isnull=False),
            mysql_indexes=(keyed_index, *_MYSQL_FILTER_INDEXES),
        ),
    )
