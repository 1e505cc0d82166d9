"""The storage contract over Django, as a table of contents: one module implements each method."""

from backwave_django.store import (
    checkpoints,
    dismissals,
    environment,
    item_records,
    job_locks,
    kept_slots,
    parts,
    pumps,
    repeats,
    retention_rules,
    tenant_jobs,
    workflow_seals,
)
from backwave_django.store.claim import claim, permits, report_and_claim, spending
from backwave_django.store.enqueue import cancellation, dependencies, enqueue
from backwave_django.store.maintenance import (
    dead_pumps,
    expired,
    heartbeat,
    killed_pumps,
    shutdown_locks,
    trials,
    unknown_leases,
)
from backwave_django.store.maintenance.purging import sweep as purge_sweep
from backwave_django.store.operators import (
    delete,
    dismiss,
    job_types,
    jobs,
    limits,
    owners,
    queues,
    requeue,
    rerun,
    steps,
    unknown_targets,
    workflows,
)
from backwave_django.store.owners import visits
from backwave_django.store.report import attempt_counts, celery_values, report, unroutable
from backwave_django.store.schedules import actions, runs
from backwave_django.store.sql.faults import translate_errors
from backwave_django.store.sql.session import Session


class DatabaseStore(Session):
    """All operations of ``core.contract.Store`` on one connection, for one thread at a time.

    ``Store`` states each method's guarantees. Each method is a plain function whose first argument,
    ``session``, is this store. ``translate_errors`` turns every exception of a database into
    ``StoreUnavailable`` or ``StoreBroken``. The three methods without it run no statement through
    the store: they close it, read its memory, or use the ORM.
    """

    enqueue = translate_errors(enqueue.enqueue)
    start_workflow = translate_errors(workflows.start_workflow)

    claim = translate_errors(claim.claim)
    report_and_claim = translate_errors(report_and_claim.report_and_claim)
    grant_permits = translate_errors(permits.grant_permits)
    report_in_transaction = translate_errors(report.report_in_transaction)
    has_run_succeeded = translate_errors(report.has_run_succeeded)
    report = translate_errors(report.report)
    read_checkpoints = translate_errors(checkpoints.read_checkpoints)
    save_checkpoint = translate_errors(checkpoints.save_checkpoint)
    keep_slot = translate_errors(kept_slots.keep_slot)
    await_jobs = translate_errors(dependencies.await_jobs)
    save_checkpoints_after_lease = translate_errors(steps.save_checkpoints_after_lease)
    send_event = translate_errors(steps.send_event)
    end_wait = translate_errors(steps.end_wait)
    drop_events = translate_errors(steps.drop_events)

    register = translate_errors(pumps.register)
    retire = translate_errors(pumps.retire)
    heartbeat = translate_errors(heartbeat.heartbeat)
    release_unknown_leases = translate_errors(unknown_leases.release_unknown_leases)
    expire_dead_pump_leases = translate_errors(dead_pumps.expire_dead_pump_leases)
    release_killed_pump_leases = translate_errors(killed_pumps.release_killed_pump_leases)
    start_trials = translate_errors(trials.start_trials)
    expire_leases = translate_errors(expired.expire_leases)
    settle = translate_errors(visits.settle_and_visit)
    purge = translate_errors(purge_sweep.purge)
    declare_retention = translate_errors(retention_rules.declare_retention)

    # Beside the contract:
    clock_for_enqueue = translate_errors(Session.clock)
    try_spend = translate_errors(spending.try_spend)
    close = shutdown_locks.close_with_shutdown_lock
    may_hold_shutdown_lock = shutdown_locks.may_hold_shutdown_lock
    make_unroutable_jobs_due = translate_errors(unroutable.make_unroutable_jobs_due)
    list_recently_seen_pumps = translate_errors(pumps.list_recently_seen_pumps)
    measure_time_since_leases_expired = translate_errors(pumps.measure_time_since_leases_expired)
    check_environment = translate_errors(environment.check_environment)
    adopt_from_other_environment = translate_errors(environment.adopt_from_other_environment)
    read_stored_environment = translate_errors(environment.read_stored_environment)
    count_unnamed_pumps = translate_errors(environment.count_unnamed_pumps)
    is_adopted = translate_errors(environment.is_adopted)
    add_attempt_counts = translate_errors(attempt_counts.add_attempt_counts)
    write_unlocked_celery_results = translate_errors(celery_values.write_unlocked_celery_results)
    take_write_lock = translate_errors(job_locks.take_write_lock)
    save_records_of_leases = translate_errors(item_records.save_records_of_leases)
    lock_jobs = translate_errors(job_locks.lock_jobs)
    read_dismissals = translate_errors(dismissals.read_dismissals)
    enqueue_correction = translate_errors(dismiss.enqueue_correction)
    dismiss = translate_errors(dismiss.dismiss)
    is_cancel_requested = translate_errors(cancellation.is_cancel_requested)
    find_keepers_waiting_for = translate_errors(kept_slots.find_keepers_waiting_for)
    find_parts = translate_errors(parts.find_parts)
    find_events_ahead = translate_errors(steps.find_events_ahead)
    other_tenants_job_ids = staticmethod(tenant_jobs.other_tenants_job_ids)
    find_jobs_already_done = translate_errors(repeats.find_jobs_already_done)
    find_outdated_failures = translate_errors(repeats.find_outdated_failures)
    count_dependents = translate_errors(requeue.count_dependents)
    find_waiting_dependents = translate_errors(requeue.find_waiting_dependents)
    read_seals_by_job = translate_errors(workflow_seals.read_seals_by_job)
    lift_seals_of_parts = translate_errors(workflows.lift_seals_of_parts)
    seal_workflows_of_parts = translate_errors(workflows.seal_workflows_of_parts)
    warn_of_unknown_queue = translate_errors(unknown_targets.warn_of_unknown_queue)
    warn_of_unknown_limit_key = translate_errors(unknown_targets.warn_of_unknown_limit_key)
    warn_of_unknown_schedule = translate_errors(unknown_targets.warn_of_unknown_schedule)
    warn_of_other_ids = translate_errors(unknown_targets.warn_of_other_ids)

    cancel = translate_errors(jobs.cancel)
    requeue = translate_errors(requeue.requeue)
    rerun = translate_errors(rerun.rerun)
    run_now = translate_errors(jobs.run_now)
    move = translate_errors(jobs.move)
    find_needed_jobs = translate_errors(delete.find_needed_jobs)
    delete = translate_errors(delete.delete)
    cancel_workflow = translate_errors(workflows.cancel_workflow)
    retry_workflow = translate_errors(workflows.retry_workflow)
    restart_workflow = translate_errors(workflows.restart_workflow)
    close_owner = translate_errors(owners.close_owner)
    reopen_owner = translate_errors(owners.reopen_owner)
    pause = translate_errors(queues.pause)
    resume = translate_errors(queues.resume)
    pause_job_type = translate_errors(job_types.pause_job_type)
    resume_job_type = translate_errors(job_types.resume_job_type)
    request_drain = translate_errors(queues.request_drain)

    set_limit = translate_errors(limits.set_limit)
    lift_hold = translate_errors(limits.lift_hold)
    set_window = translate_errors(limits.set_window)

    save_runtime_schedule = translate_errors(actions.save_runtime_schedule)
    delete_runtime_schedule = translate_errors(actions.delete_runtime_schedule)
    acknowledge_schedule = translate_errors(actions.acknowledge_schedule)
    load_due_schedules = translate_errors(runs.load_due_schedules)
    load_schedules = translate_errors(runs.load_schedules)
    enqueue_runs = translate_errors(runs.enqueue_runs)
    declare_schedules = translate_errors(actions.declare_schedules)
    save_schedule = translate_errors(actions.save_schedule)
    delete_schedule = translate_errors(actions.delete_schedule)
    trigger_schedule = translate_errors(actions.trigger_schedule)
    pause_schedule = translate_errors(actions.pause_schedule)
    resume_schedule = translate_errors(actions.resume_schedule)
