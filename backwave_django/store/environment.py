"""The environment that the database belongs to, which keeps pumps from running a copy's jobs.

An *environment* is the name in the ``ENVIRONMENT`` setting, such as "production". The database
stores the name of its environment, which is called ``owner`` below. A pump with another name, or
with none, refuses to run there. An operator *adopts* a database to give it to another environment.

So when the setting is first rolled out, storing the name would stop all old pumps. The new pumps
therefore store it only once no pump without it is running. Until then, the rollout can be undone
freely. The name is then only in the rows of the new pumps, which is enough to recognize a copy.

A database without a name has a weaker guard: a process with ``DEBUG`` refuses it if its last pump
ran without ``DEBUG``, until it is adopted.
"""

import json
from datetime import datetime
from typing import Final, NamedTuple

from django.conf import settings

from backwave_django.core.actions import Actor
from backwave_django.core.bounds import ALL_QUEUES
from backwave_django.core.durations import clamp_seconds_to_duration, format_exact_duration
from backwave_django.core.errors import ConfigurationError, StoreUnavailable
from backwave_django.core.lifecycle.leases import DEBUG_KEY, ENVIRONMENT_KEY
from backwave_django.core.strings import dict_or_empty
from backwave_django.logs import SafeLogger
from backwave_django.store.operators.audit import audited_transaction
from backwave_django.store.operators.queues import pause
from backwave_django.store.pumps import list_running_pumps
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement

logger = SafeLogger("backwave.store")

# Returns a stored name, preferably one that differs from ours, and whether a restore has
# finished loading the table; see ``sql.own_environment``.
_SELECT_ENVIRONMENT: Final = Statement(
    """
SELECT COALESCE((SELECT min(e.name) FROM {environment} e WHERE e.name <> %(name)s),
  (SELECT min(e.name) FROM {environment} e)), {environment_is_loaded}
"""
)
_INSERT_ENVIRONMENT: Final = Statement(
    "INSERT INTO {environment} (name) VALUES (%(name)s) {or_nothing:name}"
)
_DELETE_ENVIRONMENT: Final = Statement("DELETE FROM {environment}")
# In a copy of a database, the rows of pumps were copied too, but those pumps run elsewhere.
_MARK_PUMPS_STOPPED: Final = Statement(
    "UPDATE {pump} SET drain_requested = {true}, health = 'stopped', stopped_at = %(now)s"
    " WHERE stopped_at IS NULL"
)
_SELECT_ADOPTION: Final = Statement(
    "SELECT a.id FROM {action} a"
    " WHERE a.target_kind = 'queue' AND a.target = %(all)s AND a.action = 'adopt' LIMIT 1"
)
# Returns the settings of the pump that was seen last, unless an adoption has followed its start.
_SELECT_LAST_PUMP_BEFORE_ADOPTION: Final = Statement(
    """
SELECT {text:p.settings} FROM {pump} p
WHERE p.seen_at = (SELECT max(o.seen_at) FROM {pump} o) AND NOT EXISTS (
  SELECT 1 FROM {action} a WHERE a.target_kind = 'queue' AND a.target = %(all)s
  AND a.action IN ('adopt', 'rename_environment') AND a.at >= p.started_at)
"""
)


class _UnstoppedPumpRow(NamedTuple):
    """A pump that has not stopped. ``last_seen_at`` is the last heartbeat of any pump."""

    seen_at: datetime
    lease_seconds: float
    settings: str | None
    last_seen_at: datetime

    @property
    def environment(self) -> str | None:
        return _get_pump_setting(self.settings, ENVIRONMENT_KEY)

    def is_running(self, *, at: datetime) -> bool:
        return at - self.seen_at < clamp_seconds_to_duration(self.lease_seconds)


_SELECT_UNSTOPPED_PUMPS: Final = Statement(
    """
SELECT p.seen_at, p.lease_seconds, {text:p.settings} AS settings,
  (SELECT max(o.seen_at) FROM {pump} o) AS last_seen_at
FROM {pump} p WHERE p.stopped_at IS NULL
""",
    _UnstoppedPumpRow,
)


class UnfinishedRestore(StoreUnavailable):
    """The database's environment is unknown, because a restore is still loading its tables."""


def check_environment(session: Session, name: str | None, *, remember: bool = False) -> bool:
    """Raise ``ConfigurationError`` if pumps of the environment ``name`` must not use the database.

    With ``remember``, a database that belongs to none belongs to ``name`` from now on, unless pumps
    without a name are running. Returns whether the name is still to be stored. Raises
    ``UnfinishedRestore`` while a restore has yet to load the name.
    """
    if _is_refused_under_debug(session, name):
        raise ConfigurationError(
            "DEBUG is on, but the database's last pump ran without it, so this may be a copy of "
            "production.",
            "If it is a copy, run manage.py backwave_adopt, which pauses all its jobs. Otherwise, "
            "run manage.py backwave_adopt --not-a-copy, which pauses nothing.",
        )
    return _check_name(session, name, remember=remember)


def _is_refused_under_debug(session: Session, name: str | None) -> bool:
    """Return whether ``DEBUG`` is on, but the last pump of this unnamed database had it off."""
    if not settings.DEBUG or _read_owner(session, name) is not None:
        return False
    pumps = session.executor.fetch(_SELECT_LAST_PUMP_BEFORE_ADOPTION, {"all": ALL_QUEUES})
    return any(_get_pump_setting(text, DEBUG_KEY) == "False" for (text,) in pumps)


def _get_pump_setting(settings_json: str | None, key: str) -> str | None:
    value = dict_or_empty(json.loads(settings_json or "{}")).get(key)
    return None if value is None else str(value)


def _read_owner(session: Session, name: str | None) -> str | None:
    """Return the stored environment, or else another one that is being rolled out here."""
    return read_stored_environment(session, name) or _read_environment_of_rollout(session, name)


def _check_name(session: Session, name: str | None, *, remember: bool) -> bool:
    """Do the work of ``check_environment``, except for its guard against ``DEBUG``."""
    owner = read_stored_environment(session, name)
    is_pending = owner is None and name is not None  # Our name has yet to be stored.
    owner = owner or _read_environment_of_rollout(session, name)
    if owner is None and is_pending and remember and not count_unnamed_pumps(session):
        session.executor.execute(_INSERT_ENVIRONMENT, {"name": name})
        logger.warning("this database now belongs to the environment %r", name)
        # Another environment may have been faster.
        owner = read_stored_environment(session, name)
        is_pending = False
    if owner is not None and owner != name:
        raise build_mismatch_error(owner, name)
    return is_pending


def build_mismatch_error(owner: str, name: str | None) -> ConfigurationError:
    """Return the error for a process of the environment ``name`` on the database of ``owner``."""
    setting, change = ("is not set", "removed") if name is None else (f"is {name!r}", "changed")
    return ConfigurationError(
        f"The database belongs to the environment {owner!r}, "
        f'but BACKWAVE["ENVIRONMENT"] {setting}.',
        f"If this is the real database of {owner!r}, correct the setting, or, if you have {change} "
        "it on purpose, as in a rollback, run manage.py backwave_adopt --not-a-copy, which pauses "
        "nothing. Only if this is a copy, run manage.py backwave_adopt, which pauses all its jobs.",
    )


def adopt_from_other_environment(
    session: Session, name: str | None, *, is_copy: bool = True, actor: Actor, now: datetime
) -> str | None:
    """Take the database over from another environment, if any, and return that one's name.

    The result is an empty string if the database had no name, and was only refused under ``DEBUG``.

    A copy is paused. Raises ``ConfigurationError`` while a pump counts as running, unless this only
    removes the name of the real database, which stops no pump. A copy gets no heartbeats, so its
    pumps count as running only until one lease duration after the dump was taken.
    """
    with audited_transaction(session, actor, now) as audit:
        owner = "" if _is_refused_under_debug(session, name) else _read_owner(session, name)
        if owner in {None, name}:
            return None
        if is_copy or name is not None:
            _raise_if_pumps_running(session, owner, now=now)
        if is_copy:
            pause(session, ALL_QUEUES, until=None, actor=actor, now=now)
        if not list_running_pumps(session, now=now):
            session.executor.execute(_MARK_PUMPS_STOPPED, {"now": now})
        session.executor.execute(_DELETE_ENVIRONMENT, {})
        # The database has no name now, so this stores ours, as the start of a pump would.
        _check_name(session, name, remember=True)
        audit.add_entry(
            "adopt" if is_copy else "rename_environment",
            ("queue", ALL_QUEUES),
            {"environment": owner or None},
            {"environment": name},
        )
    return owner


def is_adopted(session: Session, name: str | None) -> bool:
    """Return whether the database is known to belong to ``name``.

    If ``name`` is ``None``, the lack of a stored name proves nothing. The audit log must then show
    that an operator has adopted the database.
    """
    if read_stored_environment(session, name) != name:
        return False
    return name is not None or bool(session.executor.fetch(_SELECT_ADOPTION, {"all": ALL_QUEUES}))


def read_stored_environment(session: Session, name: str | None) -> str | None:
    """Return the database's environment. If it has several, return one that is not ``name``."""
    ((owner, is_loaded),) = session.executor.fetch(_SELECT_ENVIRONMENT, {"name": name or ""})
    if not is_loaded:
        raise UnfinishedRestore(
            "the table backwave_environment has no primary key, so a restore has not finished"
        )
    return None if owner is None else str(owner)


def count_unnamed_pumps(session: Session) -> int:
    """Return how many pumps are running without an ``ENVIRONMENT``."""
    pumps = session.executor.fetch(_SELECT_UNSTOPPED_PUMPS, {})
    now = session.clock()
    return sum(pump.environment is None and pump.is_running(at=now) for pump in pumps)


def _read_environment_of_rollout(session: Session, name: str | None) -> str | None:
    """Return another environment whose pumps were running here, but had not stored its name yet.

    "Running" is judged as of the last heartbeat, because in a copy, all heartbeats are old.
    If pumps are still running now, this is the live database. A process without a name is then
    taken for an old process of that environment, and gets ``None``, so that it may run.
    """
    pumps = session.executor.fetch(_SELECT_UNSTOPPED_PUMPS, {})
    names = {pump.environment for pump in pumps if pump.is_running(at=pump.last_seen_at)}
    other = min((other for other in names if other is not None and other != name), default=None)
    if other is not None and name is None and list_running_pumps(session, now=session.clock()):
        return None
    return other


def _raise_if_pumps_running(session: Session, owner: str | None, *, now: datetime) -> None:
    if pumps := list_running_pumps(session, now=now):
        wait = format_exact_duration(max(pump.lease_duration for pump in pumps))
        environment = f"the environment {owner!r}" if owner else "another environment"
        raise ConfigurationError(
            f"Pumps of {environment} have sent heartbeats within the last {wait}, so "
            "this may be its live database.",
            f"If it is a fresh copy, try again in {wait}. To rename the environment, stop its "
            "pumps first.",
        )
