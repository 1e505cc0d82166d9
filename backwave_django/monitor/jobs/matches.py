"""The number of jobs in each state that meet a list's conditions.

Most conditions have no index, so counting their matches could read the whole table. Each count
here tests at most ``MAX_JOBS_TESTED_PER_COUNT + 1`` jobs, in the order of an index.
If the index has more, the count is only a minimum.

A *tab* of the job list is either a state or a *timing*, which says whether a scheduled job is due,
delayed or retrying.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any, Final

from django.db.models import Case, F, Q, QuerySet, Value, When

from backwave_django.core.lifecycle.states import JobState
from backwave_django.models import Job
from backwave_django.monitor.jobs.conditions import JobConditions
from backwave_django.monitor.jobs.filters import STATE, TIMING
from backwave_django.monitor.stats.counts import CappedCount
from backwave_django.store.opening import connection
from backwave_django.store.reads.job_order import pagination_segments_for_state
from backwave_django.store.reads.pagination import Segment
from backwave_django.store.reads.querysets import order_by_index

#: The number of jobs that a count tests. The list's own search shares the time of the page.
MAX_JOBS_TESTED_PER_COUNT: Final = 5_000
#: The kinds of scheduled jobs. They are counted on their own, and in the total of their state.
_SCHEDULED_JOB_TABS: Final = ("due", "delayed", "retrying")
_NO_MATCH_TAB: Final = ""


def count_matching_jobs_by_tab(
    jobs: QuerySet[Job], conditions: JobConditions, *, named: Q | None = None
) -> dict[str, CappedCount]:
    """Count the ``jobs`` that meet ``conditions`` and ``named``, by state and by timing.

    ``named`` is a further condition, such as the job types that a search term names. The state and
    the timing in ``conditions`` are ignored. ``conditions`` must not have a text search or a
    message filter, which only Python can decide. This takes one or two statements.
    """
    assert conditions.search_filter() is None
    texts = {name: text for name, text in conditions.texts.items() if name not in {STATE, TIMING}}
    conditions = JobConditions(texts, conditions.now)
    matches = conditions.to_q_for_state(None) & (named or Q())
    timings = [
        When(JobConditions({TIMING: name}, conditions.now).to_q_for_state(None), then=Value(name))
        for name in _SCHEDULED_JOB_TABS
    ]
    jobs_with_timing = jobs.annotate(
        tab=_tab_name_expression(matches, Case(*timings, default=F("state")))
    )
    # If an index serves one of the filters and has few enough jobs, one count covers all states.
    if index_segment := conditions.segment_for_indexed_filter():
        (tab_counts,) = _count_rows_by_tab([_in_index_order(jobs_with_timing, index_segment)])
        if tab_counts.total() <= MAX_JOBS_TESTED_PER_COUNT:
            return _sum_counts_by_tab(dict.fromkeys(JobState, (tab_counts,)))
    jobs_with_state = jobs.annotate(tab=_tab_name_expression(matches, F("state")))
    states = []
    querysets = []
    for state in JobState:
        rows = (jobs_with_timing if state is JobState.SCHEDULED else jobs_with_state).filter(
            conditions.indexed_condition(state)
        )
        for segment in pagination_segments_for_state(state):
            states.append(state)
            querysets.append(_in_index_order(rows, segment))
    by_state: dict[JobState, list[Counter[str]]] = {state: [] for state in JobState}
    for state, tab_counts in zip(states, _count_rows_by_tab(querysets), strict=True):
        by_state[state].append(tab_counts)
    return _sum_counts_by_tab(by_state)


def _tab_name_expression(matches: Q, tab: Case | F) -> Case | F:
    """Return an expression for the tab under which a job is counted.

    Its value is ``tab`` for the jobs that match, and ``_NO_MATCH_TAB`` for the others.
    """
    return Case(When(matches, then=tab), default=Value(_NO_MATCH_TAB)) if matches else tab


def _in_index_order(rows: QuerySet[Any], segment: Segment) -> QuerySet[Any]:
    """Return a segment's rows in an order that the database can read without sorting them."""
    order = segment.order_by_columns(backwards=False)
    # MySQL sorts if the order names a column that a filter keeps constant, and the list's filters
    # may do that to any column but ``terminal_at``. So all other segments are declared constant in
    # every column, for which ``order_by_index`` leaves the order out on MySQL.
    constant = 0 if "terminal_at" in segment.columns else len(order)
    return order_by_index(rows.filter(segment.condition), order, constant=constant)


def _count_rows_by_tab(querysets: Sequence[QuerySet[Any]]) -> list[Counter[str]]:
    """Count the first ``MAX_JOBS_TESTED_PER_COUNT + 1`` rows of each queryset by their ``tab``.

    This takes one statement.
    """
    selects = []
    params = list[Any]()
    for index, queryset in enumerate(querysets):
        first_rows = queryset.values("tab")[: MAX_JOBS_TESTED_PER_COUNT + 1]
        inner_sql, query_params = first_rows.query.get_compiler(queryset.db).as_sql()
        selects.append(f"SELECT {index}, tab, count(*) FROM ({inner_sql}) AS tested GROUP BY tab")  # noqa: S608 - The values are bound.
        params += query_params
    counts = [Counter[str]() for _queryset in querysets]
    with connection().cursor() as cursor:
        cursor.execute(" UNION ALL ".join(selects), params)
        for index, tab, count in cursor.fetchall():
            counts[index][tab] = count
    return counts


def _sum_counts_by_tab(
    counts_by_state: Mapping[JobState, Sequence[Counter[str]]],
) -> dict[str, CappedCount]:
    """Add up the counts of each state's segments, and return the total of each tab.

    A total is only a minimum if one of its segments had more jobs than were tested.
    """

    def add_up(state: JobState, *tabs: str) -> CappedCount:
        number = sum(counts[tab] for counts in counts_by_state[state] for tab in tabs)
        is_truncated = any(
            counts.total() > MAX_JOBS_TESTED_PER_COUNT for counts in counts_by_state[state]
        )
        return CappedCount(
            min(number, MAX_JOBS_TESTED_PER_COUNT),
            more=is_truncated or number > MAX_JOBS_TESTED_PER_COUNT,
        )

    totals: dict[str, CappedCount] = {state: add_up(state, state) for state in JobState}
    totals[JobState.SCHEDULED] = add_up(JobState.SCHEDULED, *_SCHEDULED_JOB_TABS)
    return totals | {name: add_up(JobState.SCHEDULED, name) for name in _SCHEDULED_JOB_TABS}
