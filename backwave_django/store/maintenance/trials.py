"""Records in their leases which suspects wait for a trial, and starts those that may begin.

Few trials run at once, so a claimed suspect may have to wait. Its lease says so, and a death
meanwhile is not its loss. By the time that it starts, a pause or a hold may forbid that.
``core.lifecycle.trials`` has the rules.

A *container* is a host name together with a namespace of process IDs. The other pumps in a pump's
container are its *neighbours*. They share its memory, so some trials must not overlap with theirs.
"""

from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Final, NamedTuple
from uuid import UUID

from backwave_django.core.lifecycle.trials import (
    MAX_TRIAL_DURATION,
    TrialRequest,
    TrialResult,
    TrialStage,
)
from backwave_django.core.limits.keys import LimitTable, queue_and_limit_keys
from backwave_django.store.claim.capacity import LimitUsage
from backwave_django.store.claim.paused_types import PausedJobTypeCache, load_job_type_pauses
from backwave_django.store.claim.survey import find_closed_queues
from backwave_django.store.sql.blocking import MAY_QUEUE_START, is_claimable_sql
from backwave_django.store.sql.own_environment import environment_sql_parameters
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import IdRow, Statement
from backwave_django.store.sql.steps import chunked_statement, lock_by_ids_sql


class _ContainerRow(NamedTuple):
    hostname: str
    pid_namespace: str


class _LeaseRow(NamedTuple):
    id: UUID
    queue: str
    limit_key: str | None
    hours: str | None


class _StartRow(NamedTuple):
    acquired_at: datetime


_SELECT_CONTAINER: Final = Statement(
    "SELECT p.hostname, p.pid_namespace FROM {pump} p WHERE p.id = %(pump)s", _ContainerRow
)
# There is a lease only for each running job, so this table does not grow.
_SELECT_LATEST_TRIAL_OF_NEIGHBOURS: Final = Statement(
    """
SELECT l.acquired_at FROM {lease} l
WHERE l.trial {any:stages} AND l.pump_id <> %(pump)s
  AND l.expires_at > %(now)s AND l.acquired_at > %(since)s
  AND (SELECT p.id FROM {pump} p WHERE p.id = l.pump_id
    AND p.hostname = %(hostname)s AND p.pid_namespace = %(pid_namespace)s) IS NOT NULL
ORDER BY l.acquired_at DESC LIMIT 1
""",
    _StartRow,
)
_TRY_LOCK_LEASES: Final = chunked_statement(lock_by_ids_sql("lease", among="leases"), IdRow)
_SELECT_STARTABLE: Final = Statement(
    f"""
SELECT l.id, l.queue, l.limit_key, q."window" AS hours
FROM {{lease}} l LEFT JOIN {{queue}} q ON q.name = l.queue
WHERE l.id {{any:leases}} AND NOT l.cancel_requested AND {MAY_QUEUE_START}
  AND (SELECT j.id FROM {{job}} j WHERE j.id = l.job_id AND {is_claimable_sql("j")}) IS NOT NULL
""",  # noqa: S608 - constants
    _LeaseRow,
)
# COALESCE keeps a late request from marking a started job as waiting, which would hide its loss.
_MARK_WAITING: Final = chunked_statement(
    "UPDATE {lease}{index:PRIMARY} SET trial = COALESCE(trial, %(stage)s) WHERE id {any:leases}"
)
_MARK_STARTED: Final = chunked_statement(
    """
UPDATE {lease}{index:PRIMARY} SET trial = %(stage)s, acquired_at = %(now)s,
  expires_at = CASE WHEN expires_at > %(expires)s THEN expires_at ELSE %(expires)s END
WHERE id {any:leases}
"""
)


def start_trials(session: Session, request: TrialRequest, *, now: datetime) -> TrialResult:
    """Record which suspects wait, and start those that may; see ``Store.start_trials``."""
    executor = session.executor
    expires_at = now + request.lease_duration
    with executor.transaction():
        if waiting := _try_lock(session, request.waiting):
            executor.execute(_MARK_WAITING, {"leases": waiting, "stage": TrialStage.WAITING.value})
        starting = _try_lock(session, request.starting)
        startable = _select_startable(session, starting, request.windows, now=now)
        blocked_since = _find_trial_in_the_way(session, request, now=now) if startable else None
        if started := [each for each in starting if each in startable and not blocked_since]:
            times = {"now": now, "expires": expires_at}
            executor.execute(
                _MARK_STARTED, {"leases": started, "stage": request.stage.value, **times}
            )
    return TrialResult(
        started=tuple(started),
        refused=tuple(each for each in starting if each not in startable),
        blocked_since=blocked_since,
        expires_at=expires_at,
        clock=session.clock(),
    )


def _try_lock(session: Session, lease_ids: Sequence[UUID]) -> list[UUID]:
    """Lock the leases that no other transaction has, and return them in the given order."""
    rows = session.executor.fetch(_TRY_LOCK_LEASES, {"leases": [*lease_ids]}) if lease_ids else []
    locked = {row.id for row in rows}
    return [lease_id for lease_id in lease_ids if lease_id in locked]


def _select_startable(
    session: Session, lease_ids: list[UUID], windows: Mapping[str, str], *, now: datetime
) -> set[UUID]:
    """Return the leases whose jobs no cancellation, pause, deadline, window or limit holds back."""
    if not lease_ids:
        return set()
    # While all its slots are taken, a pump makes no claim that would tell it of a new pause.
    load_job_type_pauses(session, any_unfinished=True, now=now)
    paused = session.get_state(PausedJobTypeCache).names
    parameters = {"leases": lease_ids, "paused": paused, "others": [], "now": now}
    parameters |= environment_sql_parameters(session)
    rows = session.executor.fetch(_SELECT_STARTABLE, parameters)
    closed = find_closed_queues(
        {row.queue: row.hours or windows.get(row.queue) for row in rows}, now=now
    )
    keys = {row.id: queue_and_limit_keys(row.queue, row.limit_key) for row in rows}
    blocked = _find_blocked_keys(session, set().union(*keys.values()), now=now)
    return {row.id for row in rows if row.queue not in closed and blocked.isdisjoint(keys[row.id])}


def _find_blocked_keys(session: Session, keys: set[str], *, now: datetime) -> set[str]:
    """Return the keys that are on hold, or have more leases than an operator or outage allows."""
    usage = LimitUsage(session, keys)
    capacities = usage.build_capacities(usage.resolve_limits(LimitTable()), now=now)
    return {
        key
        for key, capacity in capacities.items()
        if capacity.held_until
        or (capacity.max_running is not None and capacity.running > capacity.max_running)
    }


def _find_trial_in_the_way(
    session: Session, request: TrialRequest, *, now: datetime
) -> datetime | None:
    """Return when the latest conflicting trial of the pump's container began, if there is one."""
    executor = session.executor
    containers = executor.fetch(_SELECT_CONTAINER, {"pump": request.pump_id})
    if not containers:
        return None
    # A made-up limit key serves as a lock for the whole container.
    if not session.database.try_lock_limit_keys(executor, [" ".join(["trials", *containers[0]])]):
        return now  # Another pump is starting its trials at this moment.
    trials = executor.fetch(
        _SELECT_LATEST_TRIAL_OF_NEIGHBOURS,
        {
            **containers[0]._asdict(),
            "pump": request.pump_id,
            "stages": [stage.value for stage in request.conflicting_stages],
            "since": now - MAX_TRIAL_DURATION,
            "now": now,
        },
    )
    return trials[0].acquired_at if trials else None
