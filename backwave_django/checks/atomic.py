"""Checks of the jobs database against the needs of atomic jobs."""

from __future__ import annotations

from django.core import checks
from django.db import connections

from backwave_django import conf
from backwave_django.checks.settings import Messages, config_check
from backwave_django.jobs.declare.registry import registry
from backwave_django.pumps.limitations import ONE_PUMP

#: psycopg's number for READ COMMITTED, PostgreSQL's default; higher ones are stricter.
READ_COMMITTED = 2


@config_check
def check_atomic(config: conf.Config) -> Messages:
    """Report atomic job types that cannot work as the settings are. Opens no connection."""
    atomic = [job_type.wire_name for job_type in registry.all() if job_type.atomic]
    if atomic and connections[config.database].vendor == "sqlite":
        yield from _sqlite_errors(atomic[0], config)
    elif atomic:
        yield from _isolation_errors(atomic[0], config)


def _sqlite_errors(wire_name: str, config: conf.Config) -> Messages:
    for group in config.groups.values():
        if group.pumps > 1:
            yield checks.Error(
                f'{wire_name!r} is atomic and jobs are stored in SQLite, but group "{group.name}" '
                f"has {group.pumps} pumps.",
                hint=ONE_PUMP,
                id="backwave.E035",
            )


def _isolation_errors(wire_name: str, config: conf.Config) -> Messages:
    level = connections[config.database].settings_dict["OPTIONS"].get("isolation_level")
    if isinstance(level, int) and level > READ_COMMITTED:  # Django refuses other types
        yield checks.Error(
            f'{wire_name!r} is atomic, and DATABASES["{config.database}"] has an isolation_level '
            "above READ COMMITTED. Jobs longer than one heartbeat could never commit.",
            hint="Remove isolation_level from OPTIONS. Lock rows in jobs that need more isolation.",
            id="backwave.E036",
        )
