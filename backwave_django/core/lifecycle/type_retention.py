"""The retention periods of job types, which come before those of groups and of the project.

Any worker purges all jobs, also those whose code it lacks, and two releases may run side by side.
So a type's periods are stored, as one *rule* for each ``SCHEDULE_OWNER``, job name and state. A
purge keeps a job for the longest of the stored rules and of its own process's declaration.

A worker may run old code, so it only adds and lengthens rules. ``migrate`` runs the deployed code,
and may also shorten them. If that code sets no period any more, the rule becomes ``NO_PERIOD``
instead of being deleted. Otherwise an old worker that restarts would add its short period again.
"""

from collections.abc import Iterable, Mapping
from datetime import datetime, timedelta
from typing import Final, NamedTuple

from msgspec import Struct

from backwave_django.core.durations import ZERO
from backwave_django.core.lifecycle.retention import (
    DeclaredPeriods,
    MinimumPeriod,
    Retention,
    longer_period,
)


class TypeRule(NamedTuple):
    """How long a type's jobs are kept in one state. A ``period`` of ``None`` means forever.

    If the period ``is_minimum``, a longer one of the job's group or project applies instead.
    """

    period: timedelta | None
    is_minimum: bool = False

    def merge(self, other: TypeRule) -> TypeRule:
        """Return the rule that keeps each job for as long as either of the two does."""
        period = longer_period(self.period, other.period)
        return TypeRule(period, self.is_minimum or other.is_minimum)


#: The rule of a type that leaves the period to its group or project.
NO_PERIOD: Final = TypeRule(ZERO, is_minimum=True)


class RuleKey(NamedTuple):
    """The jobs that a rule is about."""

    wire_name: str
    state: str


class StoredRule(NamedTuple):
    """A rule in the database, and the ``SCHEDULE_OWNER`` whose code has declared it."""

    owner: str
    key: RuleKey
    rule: TypeRule


class RuleChange(NamedTuple):
    """A change of one owner's stored rule. ``None`` stands for no row."""

    key: RuleKey
    old: TypeRule | None
    new: TypeRule | None


class JobPeriods(Struct, frozen=True):
    """The periods of all jobs: the rules of their types, and else the ``settings``."""

    settings: Retention
    rules: Mapping[RuleKey, TypeRule]

    def get_period(self, state: str, *, queue: str, wire_name: str) -> timedelta | None:
        """Return how long such a job is kept after its end, or ``None`` if forever."""
        rule = self.rules.get(RuleKey(wire_name, state), NO_PERIOD)
        if not rule.is_minimum:
            return rule.period
        return longer_period(rule.period, self.settings.get_period(state, queue=queue))

    def purge_cutoff(
        self, state: str, *, queue: str, wire_name: str, now: datetime
    ) -> datetime | None:
        """Return the time before which such a job must have ended to be purged, if there is one."""
        period = self.get_period(state, queue=queue, wire_name=wire_name)
        return None if period is None else now - period

    def list_types_kept_longer(self) -> list[str]:
        """Return the job names whose rules keep jobs for longer than some queue's settings do."""
        queues = ["", *dict(self.settings.by_queue)]
        return sorted(
            {
                wire_name
                for (wire_name, state), rule in self.rules.items()
                for queue in queues
                if _is_longer(rule.period, than=self.settings.get_period(state, queue=queue))
            }
        )


def _is_longer(period: timedelta | None, *, than: timedelta | None) -> bool:
    return longer_period(period, than) != than


def build_job_periods(
    settings: Retention, stored: Iterable[StoredRule], declared: DeclaredPeriods
) -> JobPeriods:
    """Combine the stored rules of all owners with what this process has ``declared``."""
    stored = tuple(stored)
    rules = _list_declared_rules(declared, stored)
    for _owner, key, rule in stored:
        rules[key] = rule.merge(rules.get(key, rule))
    return JobPeriods(settings, rules)


def plan_rule_changes(
    stored: Iterable[StoredRule], declared: DeclaredPeriods, *, owner: str, may_shorten: bool
) -> list[RuleChange]:
    """Return the changes that bring an owner's rules for the ``declared`` types up to date."""
    stored = tuple(stored)
    own_rules = {each.key: each.rule for each in stored if each.owner == owner}
    changes = []
    for key, declared_rule in sorted(_list_declared_rules(declared, stored).items()):
        old = own_rules.get(key)
        if old is None or may_shorten:
            new = declared_rule
        elif declared_rule == NO_PERIOD:
            # This worker may be of the release before the one that has brought the period.
            new = old
        else:
            new = old.merge(declared_rule)
        if new != old:
            changes.append(RuleChange(key, old, new))
    return changes


def plan_rule_removals(
    stored: Iterable[StoredRule], declared: DeclaredPeriods, *, owner: str
) -> list[RuleChange]:
    """Return the removals of an owner's rules for the types that have left its code.

    The caller must skip those whose types still have jobs, or running pumps.
    """
    return [
        RuleChange(each.key, each.rule, None)
        for each in sorted(stored)
        if each.owner == owner and each.key.wire_name not in declared
    ]


def _list_declared_rules(
    declared: DeclaredPeriods, stored: Iterable[StoredRule]
) -> dict[RuleKey, TypeRule]:
    """Return the declared periods, and ``NO_PERIOD`` where only ``stored`` rules have one."""
    rules = {each.key: NO_PERIOD for each in stored if each.key.wire_name in declared}
    for wire_name, periods in declared.items():
        for state, period in periods.items():
            rules[RuleKey(wire_name, state)] = _to_rule(period)
    return rules


def _to_rule(declared: timedelta | MinimumPeriod | None) -> TypeRule:
    if isinstance(declared, MinimumPeriod):
        return TypeRule(declared.period, is_minimum=True)
    return TypeRule(declared)
