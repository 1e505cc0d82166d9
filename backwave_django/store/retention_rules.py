"""Reads and writes the retention rules of job types; see ``core.lifecycle.type_retention``."""

from collections.abc import Sequence
from datetime import datetime
from typing import Final, NamedTuple

from backwave_django.core.durations import clamp_seconds_to_duration
from backwave_django.core.lifecycle.retention import DeclaredPeriods
from backwave_django.core.lifecycle.type_retention import (
    JobPeriods,
    RuleChange,
    RuleKey,
    StoredRule,
    TypeRule,
    build_job_periods,
    plan_rule_changes,
    plan_rule_removals,
)
from backwave_django.store.pumps import list_running_pumps
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement
from backwave_django.store.sql.steps import delete_where


class _RuleRow(NamedTuple):
    owner: str
    wire_name: str
    state: str
    seconds: float | None
    is_minimum: bool


_SELECT_RULES: Final = Statement(
    "SELECT r.owner, r.wire_name, r.state, r.seconds, r.is_minimum FROM {retention_rule} r",
    _RuleRow,
)
_UPSERT_RULE_SQL: Final = """
INSERT INTO {retention_rule} (owner, wire_name, state, seconds, is_minimum)
VALUES (%(owner)s, %(wire_name)s, %(state)s, %(seconds)s, %(is_minimum)s)
{or_update:wire_name, state, owner}"""
_REPLACE_RULE: Final = Statement(
    _UPSERT_RULE_SQL + " seconds = {new:seconds}, is_minimum = {new:is_minimum}"
)
# This repeats ``TypeRule.merge``, because another worker may have lengthened the rule since we read
# it. If either period is NULL, so are both comparisons, and the result.
_LENGTHEN_RULE: Final = Statement(
    _UPSERT_RULE_SQL
    + """ is_minimum = {retention_rule}.is_minimum OR {new:is_minimum},
  seconds = CASE WHEN {new:seconds} > {retention_rule}.seconds THEN {new:seconds}
    WHEN {new:seconds} <= {retention_rule}.seconds THEN {retention_rule}.seconds END"""
)
_DELETE_RULE: Final = delete_where(
    "retention_rule", "wire_name = %(wire_name)s AND state = %(state)s AND owner = %(owner)s"
)
_SELECT_ANY_JOB_OF_TYPE: Final = Statement(
    "SELECT j.id FROM {job} j{index:backwave_job_type} WHERE j.wire_name {is_key:%(wire_name)s}"
    " ORDER BY j.wire_name, j.id LIMIT 1"
)


def read_stored_rules(session: Session) -> list[StoredRule]:
    """Return the rules of all owners."""
    rules = []
    for row in session.executor.fetch(_SELECT_RULES, {}):
        period = None if row.seconds is None else clamp_seconds_to_duration(row.seconds)
        rule = TypeRule(period, bool(row.is_minimum))
        rules.append(StoredRule(row.owner, RuleKey(row.wire_name, row.state), rule))
    return rules


def read_job_periods(session: Session) -> JobPeriods:
    """Return the periods by which this process purges jobs."""
    settings = session.settings
    declared = settings.list_declared_periods()
    return build_job_periods(settings.retention, read_stored_rules(session), declared)


def declare_retention(
    session: Session, declared: DeclaredPeriods, *, owner: str, may_shorten: bool, now: datetime
) -> tuple[RuleChange, ...]:
    """Store the periods of an owner's job types; see ``Store.declare_retention``."""
    stored = read_stored_rules(session)
    changes = plan_rule_changes(stored, declared, owner=owner, may_shorten=may_shorten)
    if may_shorten:
        removals = plan_rule_removals(stored, declared, owner=owner)
        changes += _skip_types_in_use(session, removals, now=now)
    if not changes:
        return ()
    executor = session.executor
    with executor.transaction():
        # All writers go through the rules in the same order, so they cannot deadlock.
        for key, _old, new in sorted(changes, key=lambda change: change.key):
            row: dict[str, object] = {"owner": owner, **key._asdict()}
            if new is None:
                executor.execute(_DELETE_RULE, row)
                continue
            row["seconds"] = None if new.period is None else new.period.total_seconds()
            row["is_minimum"] = new.is_minimum
            executor.execute(_REPLACE_RULE if may_shorten else _LENGTHEN_RULE, row)
    return tuple(changes)


def _skip_types_in_use(
    session: Session, removals: Sequence[RuleChange], *, now: datetime
) -> list[RuleChange]:
    """Return the ``removals`` whose types have no jobs, and no pump that could finish one."""
    if not removals:
        return []
    running = {name for pump in list_running_pumps(session, now=now) for name in pump.wire_names}
    return [
        removal
        for removal in removals
        if removal.key.wire_name not in running
        and not session.executor.fetch(_SELECT_ANY_JOB_OF_TYPE, removal.key._asdict())
    ]
