"""Writes the retention periods that this process's code declares to the database."""

from datetime import datetime

from backwave_django.conf import get_config
from backwave_django.core.celery_names import readable_job_name
from backwave_django.core.contract import Store
from backwave_django.core.durations import format_exact_duration
from backwave_django.core.lifecycle.type_retention import NO_PERIOD, RuleChange, TypeRule
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.declare.retained_types import list_names_with_retention_in_settings


def sync_retention(store: Store, *, now: datetime) -> tuple[RuleChange, ...]:
    """Make this project's rules match its declared job types, even where that shortens them."""
    return store.declare_retention(
        registry.retention_periods(), owner=get_config().schedule_owner, may_shorten=True, now=now
    )


class RetentionRecorder:
    """Adds and lengthens the rules of a worker's job types.

    It does so once for each type, and so does not undo what a later ``migrate`` shortens.
    """

    def __init__(self) -> None:
        for wire_name in list_names_with_retention_in_settings():
            registry.find(wire_name)  # Mail and some tasks wait for their first use.
        self._recorded_names: set[str] = set()

    def record_new_types(self, store: Store, *, now: datetime) -> None:
        """Store the periods of the types that were declared since the last call."""
        declared = registry.retention_periods()
        new = {name: declared[name] for name in declared.keys() - self._recorded_names}
        if new:
            owner = get_config().schedule_owner
            store.declare_retention(new, owner=owner, may_shorten=False, now=now)
            self._recorded_names.update(new)


def describe_rule_change(change: RuleChange) -> str:
    """Return the line that ``migrate`` prints about a change."""
    key, old, new = change
    subject = f"Retention of {readable_job_name(key.wire_name)}, {key.state.upper()}"
    if new is None:
        return f"{subject}: removed, because the type and its jobs are gone"
    if old is None or old == NO_PERIOD:
        return f"{subject}: set to {_describe_rule(new)}"
    if new == NO_PERIOD:
        return f"{subject}: removed (was {_describe_rule(old)})"
    verb = "lengthened" if old.merge(new) == new else "shortened"
    return f"{subject}: {verb} from {_describe_rule(old)} to {_describe_rule(new)}"


def _describe_rule(rule: TypeRule) -> str:
    if rule == NO_PERIOD:
        return "that of RETENTION"
    if rule.period is None:
        return "forever"
    period = format_exact_duration(rule.period)
    return f"at least {period}" if rule.is_minimum else period
