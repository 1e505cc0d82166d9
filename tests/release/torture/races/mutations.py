"""Deliberate bugs in the store's SQL, for mutation testing. The checks must find each one.

While a mutation is active, it replaces text in every statement that matches, including statements
that are built later. Any run of white space in a statement counts as one space.
"""

import re
from collections.abc import Iterator
from contextlib import contextmanager
from copy import copy
from datetime import timedelta
from functools import cache, partial
from typing import Any, NamedTuple
from unittest.mock import patch

from backwave_django.core.claim.ledger import CapacityLedger
from backwave_django.core.lifecycle.job import NewJob
from backwave_django.core.lifecycle.observers import EndedJob
from backwave_django.jobs.observers import ObserverRegistry
from backwave_django.store.backends.base import Database
from backwave_django.store.claim import fast_path
from backwave_django.store.endings import follow_ups
from backwave_django.store.sql import statements
from backwave_django.store.sql.statements import RenderedSql, Statement
from backwave_django.store.store import DatabaseStore
from tests.release.torture.races import checks
from tests.support.builders import failed, succeeded

POSTGRESQL_AND_SQLITE = ("postgresql", "sqlite")
POSTGRESQL = ("postgresql",)


class Replacement(NamedTuple):
    """Replaces the regular expression ``old`` with ``new``."""

    old: str
    new: str


class Mutation(NamedTuple):
    """A bug, the check that must detect it, and the databases whose statements it affects."""

    name: str
    check: checks.Check
    swaps: tuple[Replacement, ...]
    vendors: tuple[str, ...] = POSTGRESQL


class MutatingRenderer:
    """A replacement for ``render_sql`` that applies a mutation."""

    def __init__(self, swaps: tuple[Replacement, ...]) -> None:
        self._swaps = swaps
        #: Whether any statement has matched.
        self.has_matched = False

    def render(self, text: str, database: Database) -> RenderedSql:
        """Render a statement as the store does, and apply the replacements."""
        original = _collapse_whitespace(_ORIGINAL_RENDER(text, database).named)
        changed = original
        for swap in self._swaps:
            changed = re.sub(swap.old, swap.new, changed)
        self.has_matched = self.has_matched or changed != original
        # Braces are doubled, because a statement's text is a format.
        return _ORIGINAL_RENDER(changed.replace("{", "{{").replace("}", "}}"), database)


_ORIGINAL_RENDER = statements.render_sql


def _collapse_whitespace(text: str) -> str:
    return " ".join(text.split())


@contextmanager
def mutated(swaps: tuple[Replacement, ...]) -> Iterator[MutatingRenderer]:
    """Apply the replacements for the duration of the block."""
    mutant, render = MutatingRenderer(swaps), Statement.render

    @cache
    def render_anew(statement: Statement[Any], database: Database) -> RenderedSql:
        # A statement caches its SQL, so render a copy whose cache is empty.
        duplicate = copy(statement)
        duplicate._rendered = {}
        return render(duplicate, database)

    with (
        patch.object(statements, "render_sql", mutant.render),
        patch.object(Statement, "render", render_anew),
    ):
        yield mutant


@contextmanager
def limits_counted_before_they_are_locked() -> Iterator[None]:
    """Trust the first count of a limit, which was made before its lock was taken."""
    original = CapacityLedger._read_capacities

    def once(ledger: CapacityLedger, keys: Any) -> None:
        original(ledger, [key for key in keys if key not in ledger.capacities])

    with patch.object(CapacityLedger, "_read_capacities", once):
        yield


@contextmanager
def claim_cursors_never_expire() -> Iterator[None]:
    """Never search before the last claimed row again, as long as batches are full."""
    store_survey = fast_path.FastPathCache.store_survey

    def for_a_day(cache, *args, **options):
        store_survey(cache, *args, **options | {"ttl": timedelta(days=1)})

    with patch.object(fast_path.FastPathCache, "store_survey", for_a_day):
        yield


@contextmanager
def observers_enqueued_twice() -> Iterator[None]:
    """Make two jobs of an observer for one end."""
    original = ObserverRegistry.jobs

    def twice(self: ObserverRegistry, ended: EndedJob) -> tuple[NewJob, ...]:
        return (*original(self, ended), *original(self, ended))

    with patch.object(ObserverRegistry, "jobs", twice):
        yield


@contextmanager
def observers_enqueued_after_commit() -> Iterator[None]:
    """Insert the jobs of observers when their outcomes are in, in a transaction of their own."""
    insert, report = follow_ups._enqueue_observer_jobs, DatabaseStore.report
    later: list[tuple[Any, Any]] = []

    def remember(context: Any, ends: Any) -> None:
        later.append((context, ends))

    def report_first(self: DatabaseStore, outcomes: Any, *, now: Any) -> Any:
        answer = report(self, outcomes, now=now)
        while later:
            insert(*later.pop())
        return answer

    with (
        patch.object(follow_ups, "_enqueue_observer_jobs", remember),
        patch.object(DatabaseStore, "report", report_first),
    ):
        yield


#: Both the lock that is only tried, and the one that is waited for.
_LIMIT_LOCK = r"pg_(?:try_)?advisory_xact_lock\(([^)]*hashtext\((?:k\.key|%\(key\)s)\))\)"
_QUEUED_ROWS_ARE_TRUSTED = Replacement(r"(s\.parent_id = o\.id) FOR UPDATE OF s SKIP LOCKED", r"\1")

MUTATIONS = (
    Mutation(
        "an outcome needs some lease, not its own",
        partial(checks.late_outcome_changes_nothing, failed),
        (Replacement(r"l WHERE l\.id = i\.lease_id(\s+AND \(%\(lapsed_by)", r"l WHERE true\1"),),
    ),
    # A single success has a statement of its own.
    Mutation(
        "a single success needs some lease, not its own",
        partial(checks.late_outcome_changes_nothing, succeeded),
        (Replacement(r"WHERE id = %\(lease\)s (FOR UPDATE SKIP LOCKED)", r"\1"),),
    ),
    Mutation(
        "a single success waits for a lease that another holds",
        partial(checks.report_skips_a_locked_lease, succeeded),
        (Replacement(r"(WHERE id = %\(lease\)s FOR UPDATE) SKIP LOCKED", r"\1"),),
    ),
    Mutation(
        "a claim waits for rows that others hold",
        checks.claim_skips_a_locked_row,
        (Replacement(r"(LIMIT %\(size\)s FOR UPDATE) SKIP LOCKED", r"\1"),),
    ),
    Mutation(
        "a report waits for leases that others hold",
        partial(checks.report_skips_a_locked_lease, failed),
        (Replacement(r"FOR UPDATE SKIP LOCKED\) h", "FOR UPDATE) h"),),
    ),
    Mutation(
        "a limit is not locked before it is counted",
        checks.limit_holds_when_another_claims_after_the_count,
        (Replacement(_LIMIT_LOCK, "true"),),
    ),
    Mutation(
        "a limit is let go before its claim is committed",
        checks.limit_holds_for_one_who_claims_before_the_commit,
        (Replacement(_LIMIT_LOCK, r"(pg_try_advisory_lock(\1) AND pg_advisory_unlock(\1))"),),
    ),
    Mutation(
        "an edge is counted by everybody who finds it",
        checks.edge_counts_once_when_two_settle_it,
        (Replacement("AND settled IS NOT TRUE RETURNING id", "RETURNING id"),),
    ),
    Mutation(
        "a parent is not queued beside a row that another is about to remove",
        checks.edge_skipped_by_two_is_still_settled,
        (
            Replacement(
                r"(WHERE d\.parent_id = o\.id AND NOT d\.settled LIMIT 1\) IS NOT NULL)",
                r"\1 AND o.id NOT IN (SELECT parent_id FROM backwave_settlequeue)",
            ),
        ),
    ),
    Mutation(
        "a parent is not queued beside a row that another may take",
        checks.edge_that_is_linked_during_the_sweep_is_settled,
        (_QUEUED_ROWS_ARE_TRUSTED,),
    ),
    Mutation(
        "a lapse is not looked at again when it is ended",
        checks.renewed_lease_is_not_swept,
        (Replacement(r"l\.expires_at <= %\(lapsed_by\)s::timestamptz", "true"),),
    ),
    Mutation(
        "a requested cancellation is overlooked",
        checks.requested_cancellation_wins,
        (Replacement("WHEN h.cancel_requested AND", "WHEN false AND"),),
    ),
    Mutation(
        "a timeout spends nothing",
        checks.timeout_spends_an_attempt,
        (Replacement(r"IN \([^)]*\) AS uses_attempt", "IN ('failed') AS uses_attempt"),),
    ),
    Mutation(
        "a job that has ended keeps its key",
        checks.ended_job_releases_its_key,
        (
            Replacement(r"CASE WHEN v\.ended THEN NULL ELSE j\.unique_live END", "j.unique_live"),
            Replacement(
                r"CASE WHEN %\(terminal_at\)s IS NULL THEN unique_live ELSE NULL END",
                "unique_live",
            ),
        ),
        POSTGRESQL_AND_SQLITE,
    ),
    Mutation(
        "a lease is renewed for whoever names it",
        checks.lease_of_another_pump_is_lost,
        (Replacement(r"AND \(l\.pump_id = %\(pump\)s\) IS TRUE", ""),),
    ),
    Mutation(
        "a pause does not concern lanes that are known",
        checks.paused_queue_yields_nothing,
        (Replacement(r'("window" IS NULL AND \()q\.name IS NULL', r"\1true"),),
    ),
    Mutation(
        "what is late is claimed all the same",
        checks.late_job_is_not_claimed,
        (Replacement(r"AND \([bj]\.deadline IS NULL OR [bj]\.deadline > %\(now\)s\)", ""),),
        POSTGRESQL_AND_SQLITE,
    ),
    Mutation(
        "a purge takes parents that are waited for",
        checks.purge_spares_a_parent_that_is_waited_for,
        (
            Replacement(r"WHERE d\.parent_id = j\.id AND \(SELECT c", "WHERE 1 = 0 AND (SELECT c"),
            Replacement(r"AND COALESCE\(d\.kind, ''\) <> 'line'", "AND 1 = 0"),
        ),
        POSTGRESQL_AND_SQLITE,
    ),
    Mutation(
        "a claim does not count",
        checks.claim_counts_a_run,
        (Replacement(r"run = (run|LEAST\(j\.run, \d+\)) \+ 1", r"run = \1"),),
        POSTGRESQL_AND_SQLITE,
    ),
)
