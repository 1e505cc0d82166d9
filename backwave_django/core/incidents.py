"""The rules for when people hear of problems, modelled on Prometheus's Alertmanager.

1. Problems with one cause are one *incident*.
2. A problem counts once two checks in a row have seen it. An event, such as a dead letter, counts
   at once in the last check of a process, because the next one may be hours away.
3. An incident is reported when it opens, and when it becomes severe.
4. A new member is reported once the last report is ``QUIET_PERIOD`` old, even if it has ended by
   then. Repeated events, such as further dead letters, wait for ``UPDATE_INTERVAL``.
5. What has been reported is forgotten once it has been absent for ``QUIET_PERIOD``. So a problem
   that flaps stays one incident.
6. An incident is over when all of it is forgotten. That is reported too.
7. A severe incident *inhibits* those that it may cause: they are not reported, and do not end.
8. A report stays in the outbox until it is delivered, or a newer one about the same fact is added.

A *check* is one look at the system's health, and ``apply_check`` turns its problems into *reports*,
which are the messages for people. An incident's problems are its *members*.

The alerts are opaque here. ``monitor.health.incidents`` says which incident each belongs to.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence
from datetime import datetime, timedelta
from typing import Final, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

QUIET_PERIOD: Final = timedelta(minutes=15)
UPDATE_INTERVAL: Final = timedelta(hours=1)
#: A delivery that takes longer than this has failed.
DELIVERY_TIMEOUT: Final = timedelta(minutes=1)


class Fact(NamedTuple):
    """The identity of a problem. Problems with the same fact are no news to each other.

    ``subject`` tells apart the members of an incident, such as schedules that have errors.
    """

    incident: str
    subject: str = ""
    is_severe: bool = False


class Problem[AlertT](Struct, frozen=True):
    """An alert that a check has seen."""

    fact: Fact
    alert: AlertT
    #: The incidents that may cause this problem.
    causes: tuple[str, ...] = ()
    #: When it last happened, if it is an event such as a dead letter. A later event is news.
    happened_at: datetime | None = None
    #: The names of the job types that it is about.
    job_types: tuple[str, ...] = ()

    @property
    def implied_facts(self) -> set[Fact]:
        """The problem's fact and its mild form, because an improvement is no news."""
        return {self.fact, self.fact._replace(is_severe=False)}


class ReportedFact(Struct, frozen=True):
    """A fact that people have been told."""

    fact: Fact
    happened_at: datetime | None = None
    absent_since: datetime | None = None


class Incident[AlertT](Struct, frozen=True):
    """An open incident. ``problems`` are those that were last reported, at ``reported_at``."""

    key: str
    facts: tuple[ReportedFact, ...]
    problems: tuple[Problem[AlertT], ...]
    reported_at: datetime
    #: The new members that wait for the next report.
    unreported: tuple[Problem[AlertT], ...] = ()

    @property
    def is_severe(self) -> bool:
        """Whether people have been told that the incident is severe, and that still holds."""
        return any(reported.fact.is_severe for reported in self.facts)


class Report[AlertT](Struct, frozen=True):
    """The news that a problem exists, or that its incident is over."""

    fact: Fact
    alert: AlertT
    created_at: datetime
    is_resolved: bool = False
    job_types: tuple[str, ...] = ()


class AlertState[AlertT](Struct, frozen=True):
    """What one check leaves for the next. It is stored as JSON, so keep the fields' names."""

    last_seen: frozenset[Fact] = frozenset()
    incidents: tuple[Incident[AlertT], ...] = ()
    outbox: tuple[Report[AlertT], ...] = ()
    has_unconfirmed_problem: bool = False
    has_delivery_failed: bool = False
    #: The facts whose reports have failed even on their own, the most recent last.
    refused: tuple[Fact, ...] = ()


def apply_check[AlertT](
    state: AlertState[AlertT],
    problems: Sequence[Problem[AlertT]],
    *,
    unresolved: Collection[str] = (),
    is_last: bool = False,
    now: datetime,
) -> AlertState[AlertT]:
    """Return the state after a check has seen ``problems``, with any new reports in its outbox.

    The ``unresolved`` incidents stay open without a problem, because nothing shows a recovery.
    """
    seen = frozenset(fact for problem in problems for fact in problem.implied_facts)
    present = seen | {Fact(key) for key in unresolved}
    incidents = {each.key: _forget_absent_facts(each, present, now) for each in state.incidents}
    confirmed = [
        problem
        for problem in problems
        if problem.fact in state.last_seen or (is_last and problem.happened_at is not None)
    ]
    severe = {key for key, incident in incidents.items() if incident.is_severe}
    severe |= {problem.fact.incident for problem in confirmed if problem.fact.is_severe}

    reports: list[Report[AlertT]] = []
    uninhibited = [problem for problem in confirmed if severe.isdisjoint(problem.causes)]
    current = {fact for problem in uninhibited for fact in problem.implied_facts}
    unreported = (problem for each in incidents.values() for problem in each.unreported)
    # By rule 4, a new member still gets its report if it has ended in the meantime.
    carried_over = [problem for problem in unreported if problem.fact not in current]
    for key, members in _group_by_incident([*uninhibited, *carried_over]).items():
        if _is_report_due(incidents.get(key), members, now):
            incidents[key] = _record_report(incidents.get(key), members, now)
            reports += [
                Report(each.fact, each.alert, now, job_types=each.job_types) for each in members
            ]
        else:
            incidents[key] = _keep_unreported(incidents[key], members)

    still_open = []
    for incident in incidents.values():
        # An incident stays open while some of it is remembered (rule 6), or it is inhibited (7).
        if incident.facts or any(severe.intersection(each.causes) for each in incident.problems):
            still_open.append(incident)
        else:
            reports += [
                Report(each.fact, each.alert, now, is_resolved=True, job_types=each.job_types)
                for each in incident.problems
            ]
    return replace(
        state,
        last_seen=seen,
        incidents=tuple(still_open),
        outbox=_add_to_outbox(state.outbox, reports),
        has_unconfirmed_problem=len(confirmed) < len(problems),
    )


def mark_delivered[AlertT](
    state: AlertState[AlertT], reports: Iterable[Report[AlertT]]
) -> AlertState[AlertT]:
    """Return the state without ``reports`` in its outbox."""
    delivered = set(reports)
    outbox = tuple(report for report in state.outbox if report not in delivered)
    waiting = {report.fact for report in outbox}
    refused = tuple(fact for fact in state.refused if fact in waiting)
    return replace(state, outbox=outbox, refused=refused, has_delivery_failed=bool(refused))


def mark_refused[AlertT](state: AlertState[AlertT], fact: Fact) -> AlertState[AlertT]:
    """Return the state after a report about ``fact`` could not be delivered on its own."""
    others = (each for each in state.refused if each != fact)
    return replace(state, refused=(*others, fact), has_delivery_failed=True)


def list_reports_to_try_singly[AlertT](state: AlertState[AlertT]) -> list[Report[AlertT]]:
    """Return the newest reports first and the refused ones last, so that each gets its turn.

    If the outbox keeps being refused as a whole, one report may be to blame, so they are sent one
    by one in this order. The end of an incident waits until its problems have been delivered.
    """
    untold = {report.fact.incident for report in state.outbox if not report.is_resolved}
    ready = [
        each
        for each in reversed(state.outbox)
        if not (each.is_resolved and each.fact.incident in untold)
    ]
    turns = {fact: turn for turn, fact in enumerate(state.refused)}
    return sorted(ready, key=lambda report: turns.get(report.fact, -1))


def merge_states[AlertT](
    state: AlertState[AlertT], other: AlertState[AlertT]
) -> AlertState[AlertT]:
    """Return ``state`` with the incidents and the outbox of ``other``.

    While the database is down, a process keeps its own state in memory. That is ``other``, which is
    merged into the stored ``state`` afterwards. An incident that both have is not reported twice.
    """
    incidents = {incident.key: incident for incident in state.incidents}
    reports = [report for report in other.outbox if report.fact.incident not in incidents]
    incidents |= {incident.key: incident for incident in other.incidents}
    return replace(
        state, incidents=tuple(incidents.values()), outbox=_add_to_outbox(state.outbox, reports)
    )


def _group_by_incident[AlertT](
    problems: Iterable[Problem[AlertT]],
) -> dict[str, list[Problem[AlertT]]]:
    groups = defaultdict(list)
    for problem in problems:
        groups[problem.fact.incident].append(problem)
    return groups


def _forget_absent_facts[AlertT](
    incident: Incident[AlertT], present: Collection[Fact], now: datetime
) -> Incident[AlertT]:
    """Note since when each fact has been absent, and drop it after ``QUIET_PERIOD`` (rule 5)."""
    facts = []
    for reported in incident.facts:
        absent_since = None if reported.fact in present else reported.absent_since or now
        if absent_since is None or now - absent_since < QUIET_PERIOD:
            facts.append(replace(reported, absent_since=absent_since))
    return replace(incident, facts=tuple(facts))


def _is_report_due[AlertT](
    incident: Incident[AlertT] | None, problems: Sequence[Problem[AlertT]], now: datetime
) -> bool:
    """Return whether an incident with these problems is to be reported now (rules 3 and 4)."""
    if incident is None or not incident.facts:
        return True
    if not incident.is_severe and any(problem.fact.is_severe for problem in problems):
        return True
    known = {reported.fact: reported for reported in incident.facts}
    if any(problem.fact not in known for problem in problems):
        return now - incident.reported_at >= QUIET_PERIOD
    has_news = any(_has_happened_again(problem, known[problem.fact]) for problem in problems)
    return has_news and now - incident.reported_at >= UPDATE_INTERVAL


def _has_happened_again[AlertT](problem: Problem[AlertT], reported: ReportedFact) -> bool:
    before = reported.happened_at
    latest = problem.happened_at
    return before is not None and latest is not None and latest > before


def _keep_unreported[AlertT](
    incident: Incident[AlertT], problems: Sequence[Problem[AlertT]]
) -> Incident[AlertT]:
    known = {reported.fact for reported in incident.facts}
    return replace(incident, unreported=tuple(each for each in problems if each.fact not in known))


def _record_report[AlertT](
    incident: Incident[AlertT] | None, problems: Sequence[Problem[AlertT]], now: datetime
) -> Incident[AlertT]:
    facts = {reported.fact: reported for reported in incident.facts} if incident else {}
    for problem in problems:
        for fact in sorted(problem.implied_facts):
            facts[fact] = ReportedFact(fact, problem.happened_at)
    return Incident(problems[0].fact.incident, tuple(facts.values()), tuple(problems), now)


def _add_to_outbox[AlertT](
    outbox: Sequence[Report[AlertT]], reports: Sequence[Report[AlertT]]
) -> tuple[Report[AlertT], ...]:
    """Append ``reports``, and drop what they outdate, so that the outbox cannot grow forever."""
    facts = {report.fact for report in reports if not report.is_resolved}
    reopened = {fact.incident for fact in facts}

    def is_outdated(report: Report[AlertT]) -> bool:
        # "It is over" is outdated if the incident has reopened. Any other report is outdated by a
        # newer one about the same fact.
        return report.fact.incident in reopened if report.is_resolved else report.fact in facts

    return (*(report for report in outbox if not is_outdated(report)), *reports)
