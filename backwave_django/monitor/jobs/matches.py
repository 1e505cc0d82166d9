"""The number of jobs in each state that meet a list's conditions.

Most conditions have no index, so counting their matches could read the whole table. Each count
here tests at most ``REACH + 1`` jobs, in the order of an index. If the index has more, the count is
only a minimum.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any, Final

from django.db.models import Case, F, Q, QuerySet, Value, When

from backwave_django.core.lifecycle.states import JobState
from backwave_django.models import Job
from backwave_django.monitor.database import connection
from backwave_django.monitor.jobs.selection import STATE, TIMING, JobConditions, segments_of
from backwave_django.monitor.pagination import Segment
from backwave_django.monitor.stats.counts import Capped
from backwave_django.store import load_database

#: The number of jobs that a count tests. The list's own search shares the time of the page.
REACH: Final = 5_000
#: The kinds of scheduled jobs. They are counted on their own, and in the total of their state.
_TIMINGS: Final = ("due", "delayed", "retrying")
_NO_MATCH: Final = ""


def count_matches(
    jobs: QuerySet[Job], wanted: JobConditions, *, named: Q | None = None
) -> dict[str, Capped]:
    """Count the ``jobs`` that meet ``wanted`` and ``named``, by state and by timing.

    The state and the timing in ``wanted`` are ignored. It must not have a search for a text or a
    message, which only Python can decide. This takes one or two statements.
    """
    assert wanted.sieve() is None
    texts = {name: text for name, text in wanted.texts.items() if name not in {STATE, TIMING}}
    wanted = JobConditions(texts, wanted.now)
    matches = wanted.narrow_to(None) & (named or Q())
    timings = [
        When(JobConditions({TIMING: name}, wanted.now).narrow_to(None), then=Value(name))
        for name in _TIMINGS
    ]
    timed = jobs.annotate(tab=_tab(matches, Case(*timings, default=F("state"))))
    if own := wanted.own_index():
        (found,) = _count([_along(timed, own)])
        if found.total() <= REACH:
            return _by_tab(dict.fromkeys(JobState, (found,)))
    plain = jobs.annotate(tab=_tab(matches, F("state")))
    states, parts = [], []
    for state in JobState:
        rows = (timed if state is JobState.SCHEDULED else plain).filter(wanted.indexed(state))
        for segment in segments_of(state):
            states.append(state)
            parts.append(_along(rows, segment))
    by_state: dict[JobState, list[Counter[str]]] = {state: [] for state in JobState}
    for state, found in zip(states, _count(parts), strict=True):
        by_state[state].append(found)
    return _by_tab(by_state)


def _tab(matches: Q, tab: Case | F) -> Case | F:
    """Return an expression that is ``tab`` for the jobs that match, and ``_NO_MATCH`` otherwise."""
    return Case(When(matches, then=tab), default=Value(_NO_MATCH)) if matches else tab


def _along(rows: QuerySet[Any], segment: Segment) -> QuerySet[Any]:
    # MySQL sorts if the order names a constant column. Its indexes need no order to be chosen.
    sorts = load_database(rows.db).is_stepwise and "terminal_at" not in segment.columns
    order = () if sorts else segment.order(backwards=False)
    return rows.filter(segment.condition).order_by(*order)


def _count(parts: Sequence[QuerySet[Any]]) -> list[Counter[str]]:
    """Count the first ``REACH + 1`` rows of each part by their ``tab``, in one statement."""
    selects, values = [], list[Any]()
    for number, part in enumerate(parts):
        first = part.values("tab")[: REACH + 1]
        inner, bound = first.query.get_compiler(part.db).as_sql()
        selects.append(f"SELECT {number}, tab, count(*) FROM ({inner}) AS tested GROUP BY tab")  # noqa: S608 - The values are bound.
        values += bound
    found = [Counter[str]() for _part in parts]
    with connection().cursor() as cursor:
        cursor.execute(" UNION ALL ".join(selects), values)
        for number, tab, count in cursor.fetchall():
            found[number][tab] = count
    return found


def _by_tab(tested: Mapping[JobState, Sequence[Counter[str]]]) -> dict[str, Capped]:
    def add_up(state: JobState, *tabs: str) -> Capped:
        number = sum(part[tab] for part in tested[state] for tab in tabs)
        is_cut = any(part.total() > REACH for part in tested[state])
        return Capped(min(number, REACH), more=is_cut or number > REACH)

    found: dict[str, Capped] = {state: add_up(state, state) for state in JobState}
    found[JobState.SCHEDULED] = add_up(JobState.SCHEDULED, *_TIMINGS)
    return found | {name: add_up(JobState.SCHEDULED, name) for name in _TIMINGS}
