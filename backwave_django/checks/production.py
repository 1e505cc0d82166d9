"""The points of the production checklist that settings can show, for ``check --deploy``.

They have the level Info, so that they fail no pipeline that uses ``--fail-level WARNING``.

Two checks look for a connection pooler. They may ask a server only if ``--database`` names it. But
a check cannot tell "all aliases were named" from "none was", because Django passes all aliases in
both cases. Then the first check goes by the settings alone. The second has the database tag, so
Django runs it only if ``--database`` was passed, and it asks the servers.
"""

from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final

from django.core import checks
from django.db import Error, connections

from backwave_django import conf
from backwave_django.checks.mail import is_mail_queued
from backwave_django.checks.settings import CHECK_TAG, CheckMessages
from backwave_django.jobs.declare.registry import registry
lazy from backwave_django.checks.durability import is_behind_pooler
lazy from backwave_django.pumps.sessions.churn import Obstacle
lazy from backwave_django.pumps.sessions.pool import find_configured_obstacle

_PGBOUNCER_PORT: Final = "6432"


@checks.register(CHECK_TAG, deploy=True)
def check_production_checklist(**_kwargs: object) -> list[checks.CheckMessage]:
    """Name the defaults that suit development, but not production."""
    return [] if conf.get_setting_problems() else list(_find_open_points(conf.get_config()))


@checks.register(CHECK_TAG, deploy=True)
def check_connection_reuse(**_kwargs: object) -> list[checks.CheckMessage]:
    """Name the databases to which each attempt opens a connection, unless the project chose so."""
    return [] if conf.get_setting_problems() else list(_find_unreused(conf.get_config()))


@checks.register(CHECK_TAG, deploy=True)
def check_pooler_survives_cancellation(
    *, databases: Sequence[str] | None = None, **_kwargs: object
) -> list[checks.CheckMessage]:
    """Name the databases behind a pooler, which may be a PgBouncer that a cancellation crashes.

    We cannot read the pooler's version, because only its administrator may.
    """
    if conf.get_setting_problems() or not (config := conf.get_config()).cancel_sql:
        return []
    named = () if _may_be_djangos_default(databases) else databases or ()
    return [
        _describe_pooler(wrapper.alias)
        for wrapper in connections.all()
        if _seems_pooled(wrapper, config, may_connect=wrapper.alias in named)
    ]


# With our own tag as well, ``check --tag backwave`` would run this without ``--database``.
@checks.register(checks.Tags.database, deploy=True)
def check_servers_for_poolers(
    *, databases: Sequence[str] | None = None, **_kwargs: object
) -> list[checks.CheckMessage]:
    """Name the poolers that the check above has missed, because it could not ask the servers."""
    if conf.get_setting_problems() or not (config := conf.get_config()).cancel_sql:
        return []
    if not _may_be_djangos_default(databases):
        return []
    return [
        _describe_pooler(wrapper.alias)
        for wrapper in connections.all()
        if not _seems_pooled(wrapper, config, may_connect=False)
        and _seems_pooled(wrapper, config, may_connect=True)
    ]


def _may_be_djangos_default(databases: Sequence[str] | None) -> bool:
    """Return whether a check could have received these aliases without ``--database``.

    Django passes all aliases in that case, but skips the checks that have the database tag.
    """
    return list(databases or ()) == list(connections)


def _describe_pooler(alias: str) -> checks.CheckMessage:
    return checks.Info(
        f"Database {alias!r} seems to be behind a pooler. A job's timeout cancels its SQL, which "
        "can crash PgBouncer before version 1.21.",
        hint='Use PgBouncer 1.21 or later, or set BACKWAVE["CANCEL_SQL"] to False. If your '
        "pooler is up to date or is not PgBouncer, silence this check.",
        id="backwave.I099",
    )


def _seems_pooled(wrapper: Any, config: conf.Config, *, may_connect: bool) -> bool:
    """Ask the server if ``check --database`` allows that, and otherwise go by the settings."""
    if wrapper.vendor != "postgresql":
        return False
    if may_connect:
        with suppress(Error):  # A pipeline may run this check where no database is up.
            return is_behind_pooler(wrapper)
    if str(wrapper.settings_dict["PORT"]) == _PGBOUNCER_PORT:
        return True
    lacks_cursors = bool(wrapper.settings_dict.get("DISABLE_SERVER_SIDE_CURSORS"))
    # Transaction poolers need that setting. DIRECT_DATABASE names the alias that bypasses them.
    if wrapper.alias != config.database:
        return lacks_cursors and wrapper.alias != config.direct_database
    if wrapper.alias == config.direct_database:
        # The project names the jobs' own database as direct. With server-side cursors, that stands
        # for a session pooler. Without them, it says that there is no pooler at all.
        return not lacks_cursors
    # A separate direct connection implies that this one is not direct.
    return lacks_cursors or bool(config.direct_database)


def _find_unreused(config: conf.Config) -> CheckMessages:
    """Yield a note for each database whose connections the default mode cannot reuse.

    That mode is ``CONNECTIONS = "fresh"``.
    """
    groups = ", ".join(name for name, each in config.groups.items() if each.connections == "fresh")
    if not groups:
        return
    for wrapper in connections.all():
        obstacle = find_configured_obstacle(wrapper, mode="fresh")
        if wrapper.alias == config.direct_database:
            if wrapper.alias != config.database:
                continue  # Jobs do not use it.
            if not wrapper.settings_dict.get("DISABLE_SERVER_SIDE_CURSORS"):
                obstacle = obstacle or Obstacle.POOLER  # These are the settings for session mode.
        if obstacle in {Obstacle.MYSQL, Obstacle.ENGINE, Obstacle.POOLER}:
            reason = f"because {obstacle.cause}"
            if obstacle is Obstacle.POOLER:
                reason = "if it is behind a pooler in session mode"
            yield checks.Info(
                f"Each attempt opens a new connection to database {wrapper.alias!r}, "
                f"{reason}. That slows down short jobs in these groups: {groups}.",
                hint='Set their CONNECTIONS to "persistent" to reuse connections as Django does, '
                'or to "new_session" to accept the cost.',
                id="backwave.I097",
            )


def _find_open_points(config: conf.Config) -> CheckMessages:
    groups = ", ".join(name for name, group in config.groups.items() if group.timeout is None)
    job_types = registry.all()
    has_own_timeouts = job_types and all(job_type.timeout for job_type in job_types)
    if groups and not has_own_timeouts:
        yield checks.Info(
            f"These groups have no default timeout, so a hung job keeps its slot: {groups}.",
            hint='Set BACKWAVE["TIMEOUT"] well above the longest run, such as "10 min".',
            id="backwave.I004",
        )
    if config.alerts is None:
        yield checks.Info(
            "ALERTS names no recipient, so nobody is told if all workers stop.",
            hint='Set ADMINS, and set BACKWAVE["ALERTS"] to "admins", unless you monitor jobs in '
            "another way. By default, only running workers email ADMINS about problems.",
            id="backwave.I005",
        )
    if config.workers_may_be_absent is None:
        yield checks.Info(
            "WORKERS_MAY_BE_ABSENT is not set, so the health check passes without workers until "
            "jobs are waiting.",
            hint='Set BACKWAVE["WORKERS_MAY_BE_ABSENT"] to False, or to True if workers start from '
            "cron or scale to zero.",
            id="backwave.I006",
        )
    if config.environment is None:
        yield checks.Info(
            "ENVIRONMENT is not set, so a worker on a copy of the database would repeat its jobs.",
            hint='Set BACKWAVE["ENVIRONMENT"] to a different name in each environment.',
            id="backwave.I007",
        )
    if is_mail_queued(config) and not config.secret_keys:
        yield checks.Info(
            "SECRET_KEYS is not set, so queued email is stored as plain text, including password "
            "reset links.",
            hint='Set BACKWAVE["SECRET_KEYS"] to encrypt it. Otherwise, anyone with a copy of '
            "the database can read it.",
            id="backwave.I100",
        )
