"""The storage contract over Django, as a table of contents: each verb is one module's work."""

from __future__ import annotations

from backwave_django.store import attempt_counts, checkpoints, pumps
from backwave_django.store.claim import claim, turn
from backwave_django.store.database.faults import guarded
from backwave_django.store.database.session import Session
from backwave_django.store.enqueue import enqueue
from backwave_django.store.operators import delete, jobs, limits, move, queues, requeue, workflows
from backwave_django.store.report import atomic, hand_backs, report
from backwave_django.store.schedules import actions, mint
from backwave_django.store.upkeep import deadlines, expired, heartbeat, purge


class DatabaseStore(Session):
    """The contract (``core.contract.Store``) on one database session. Used by one thread at a time.

    What a verb promises stands in the contract. Each verb is a function whose first argument is
    the session, that is, this store. Every exception of a database comes out as
    ``StoreUnavailable`` or ``StoreBroken``.
    """

    enqueue = guarded(enqueue.enqueue)
    start_workflow = guarded(workflows.start_workflow)

    claim = guarded(claim.claim)
    report = guarded(report.report)
    turn = guarded(turn.turn)
    report_inside = guarded(atomic.report_inside)
    is_recorded = guarded(atomic.is_recorded)
    load_checkpoint = guarded(checkpoints.load_checkpoint)
    save_checkpoint = guarded(checkpoints.save_checkpoint)

    register = guarded(pumps.register)
    retire = guarded(pumps.retire)
    heartbeat = guarded(heartbeat.heartbeat)
    recover = guarded(expired.recover)
    dispose = guarded(expired.dispose)
    expire_leases = guarded(expired.expire_leases)
    settle = guarded(deadlines.settle)
    purge = guarded(purge.purge)

    # Beside the contract:
    retry_unroutable = guarded(hand_backs.retry_unroutable)
    add_attempts = guarded(attempt_counts.add_attempts)
    count_dependents = guarded(requeue.count_dependents)

    cancel = guarded(jobs.cancel)
    requeue = guarded(requeue.requeue)
    run_now = guarded(jobs.run_now)
    move = guarded(move.move)
    delete = guarded(delete.delete)
    cancel_workflow = guarded(workflows.cancel_workflow)
    retry_workflow = guarded(workflows.retry_workflow)
    restart_workflow = guarded(workflows.restart_workflow)
    pause = guarded(queues.pause)
    resume = guarded(queues.resume)
    request_drain = guarded(queues.request_drain)

    set_limit = guarded(limits.set_limit)
    set_window = guarded(limits.set_window)

    load_schedules = guarded(mint.load_schedules)
    mint = guarded(mint.mint)
    declare_schedules = guarded(actions.declare_schedules)
    save_schedule = guarded(actions.save_schedule)
    delete_schedule = guarded(actions.delete_schedule)
    trigger_schedule = guarded(actions.trigger_schedule)
    pause_schedule = guarded(actions.pause_schedule)
    resume_schedule = guarded(actions.resume_schedule)
