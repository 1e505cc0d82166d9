"""The number of jobs in each state that meet a list's conditions.

Most conditions have no index, so counting their matches could read the whole table. Each count
here tests at most ``CAP + 1`` jobs, in the order of an index. If the index has more, the count is
only a minimum.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any, Final

from django.db.models import Case, CharField, F, Q, QuerySet, Value, When

from backwave_django.core.lifecycle.states import JobState
from backwave_django.models import Job
from backwave_django.monitor.database import connection
from backwave_django.monitor.jobs.selection import STATE, TIMING, JobConditions, segments_of
from backwave_django.monitor.stats import counts
from backwave_django.monitor.stats.counts import Capped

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
    rows = jobs.annotate(tab=_tab(wanted.narrow_to(None) & (named or Q()), now=wanted.now))
    if own := wanted.own_index():
        (found,) = _count([rows.filter(own.condition).order_by(*own.columns)])
        if found.total() <= counts.CAP:
            return _by_tab(dict.fromkeys(JobState, (found,)))
    parts = [
        (state, rows.filter(each.condition, wanted.indexed(state)), each.order(backwards=False))
        for state in JobState
        for each in segments_of(state)
    ]
    by_state: dict[JobState, list[Counter[str]]] = {state: [] for state in JobState}
    counted = _count([part.order_by(*order) for _state, part, order in parts])
    for (state, _part, _order), found in zip(parts, counted, strict=True):
        by_state[state].append(found)
    return _by_tab(by_state)


def _tab(matches: Q, *, now: datetime) -> Case:
    """Return an expression for a job's timing or else its state, or ``_NO_MATCH``."""
    timings = (
        When(JobConditions({TIMING: name}, now).narrow_to(None), then=Value(name))
        for name in _TIMINGS
    )
    tab = Case(*timings, default=F("state"), output_field=CharField())
    return Case(When(matches, then=tab), default=Value(_NO_MATCH)) if matches else tab


def _count(parts: Sequence[QuerySet[Any]]) -> list[Counter[str]]:
    """Count the first ``CAP + 1`` rows of each of ``parts`` by their ``tab``, in one statement."""
    selects, values = [], list[Any]()
    for number, part in enumerate(parts):
        first = part.values("tab")[: counts.CAP + 1]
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
        is_cut = any(part.total() > counts.CAP for part in tested[state])
        return Capped(min(number, counts.CAP), more=is_cut or number > counts.CAP)

    found: dict[str, Capped] = {state: add_up(state, state) for state in JobState}
    found[JobState.SCHEDULED] = add_up(JobState.SCHEDULED, *_TIMINGS)
    return found | {name: add_up(JobState.SCHEDULED, name) for name in _TIMINGS}
