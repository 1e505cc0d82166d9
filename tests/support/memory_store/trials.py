"""The trials of suspects."""

from backwave_django.core.lifecycle.trials import MAX_TRIAL_DURATION, TrialResult, TrialStage
from backwave_django.core.limits.keys import queue_and_limit_keys
from backwave_django.core.limits.windows import parse_stored_window


def start_trials(tables, request, *, now):
    """Record which suspects wait, and start those that may; see the contract."""
    for lease in _unlocked(tables, request.waiting):
        lease.trial = lease.trial or TrialStage.WAITING
    starting = _unlocked(tables, request.starting)
    startable = [lease for lease in starting if _may_start(tables, lease, request.windows, now=now)]
    in_the_way = [
        lease.acquired_at
        for lease in tables.leases.values()
        if startable
        and lease.trial in request.conflicting_stages
        and lease.pump_id != request.pump_id
        and _container_of(tables, lease.pump_id) == _container_of(tables, request.pump_id)
        and now < min(lease.expires_at, lease.acquired_at + MAX_TRIAL_DURATION)
    ]
    started, expires_at = [] if in_the_way else startable, now + request.lease_duration
    for lease in started:
        lease.trial, lease.acquired_at = request.stage, now
        lease.expires_at = max(lease.expires_at, expires_at)
    return TrialResult(
        started=tuple(lease.id for lease in started),
        refused=tuple(lease.id for lease in starting if lease not in startable),
        blocked_since=max(in_the_way, default=None),
        expires_at=expires_at,
        clock=tables.clock(),
    )


def _unlocked(tables, lease_ids):
    leases = filter(None, map(tables.leases.get, lease_ids))
    return [lease for lease in leases if not tables.is_held(lease.id)]


def _container_of(tables, pump_id):
    pump = tables.pumps.get(pump_id)
    return pump_id if pump is None else (pump.info.hostname, pump.info.pid_namespace)


def _is_blocked(tables, key, *, now):
    number = tables.effective_limit(key).number
    leases = sum(
        key in queue_and_limit_keys(each.queue, each.limit_key)
        for each in tables.leases.values()
        if each.leader is None
    )
    if tables.current_outage(key, now=now) and leases > 1:
        return True
    return tables.holds.get(key, now) > now or (number is not None and leases > number)


def _may_start(tables, lease, windows, *, now):
    job, queue = tables.jobs.get(lease.job_id), tables.queues.get(lease.queue)
    window = (queue and queue.window) or windows.get(lease.queue)
    keys = queue_and_limit_keys(lease.queue, lease.limit_key)
    return not (
        job is None
        or lease.cancel_requested
        or (queue is not None and queue.is_paused(now=now))
        or job.new.wire_name in tables.paused_types(now=now)
        or (job.deadline is not None and job.deadline <= now)
        or (window and parse_stored_window(window).opens_at(now))
        or any(_is_blocked(tables, key, now=now) for key in keys)
    )
