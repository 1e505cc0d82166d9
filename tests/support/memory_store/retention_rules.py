"""The stored retention periods of job types."""

from backwave_django.core.lifecycle.type_retention import (
    StoredRule,
    build_job_periods,
    plan_rule_changes,
    plan_rule_removals,
)


def read_job_periods(tables):
    """Return the periods by which the store purges jobs."""
    settings = tables.settings
    return build_job_periods(
        settings.retention, _list_stored_rules(tables), settings.list_declared_periods()
    )


def declare_retention(tables, declared, *, owner, may_shorten, now):
    """Store the periods of an owner's job types; see the contract."""
    stored = _list_stored_rules(tables)
    changes = plan_rule_changes(stored, declared, owner=owner, may_shorten=may_shorten)
    if may_shorten:
        in_use = {job.new.wire_name for job in tables.jobs.values()}
        for pump in tables.pumps.values():
            if pump.is_live(now=now):
                in_use.update(dict(pump.info.wire_names))
        removals = plan_rule_removals(stored, declared, owner=owner)
        changes += [each for each in removals if each.key.wire_name not in in_use]
    for key, _old, new in changes:
        if new is None:
            del tables.retention_rules[owner, key]
        else:
            tables.retention_rules[owner, key] = new
    return tuple(changes)


def _list_stored_rules(tables):
    return [StoredRule(owner, key, rule) for (owner, key), rule in tables.retention_rules.items()]
