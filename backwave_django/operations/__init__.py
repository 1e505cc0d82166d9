"""Operator actions, one function each.

The admin, the management commands and handles call these and nothing else. Each action is a
compare-and-set on the state of its target, and records the actor, time, reason and result in the
same transaction. So an action that comes twice, or too late, changes nothing and reports that. The
caller must check permissions. In a tenant of django-tenants, all other jobs are ``gone``.

``actor`` is a name or an ``Actor``, and goes to the audit log with ``reason``. ``now`` defaults to
the database's time. Jobs that an action makes due are due at that time.

The API reference lists the functions for applications. The others serve the admin and the commands.
"""

# These imports are not lazy, because a mock with this module as its spec would lack their names.
from backwave_django.operations.arguments import STATES, actor_for
from backwave_django.operations.bulk import (
    find_parts,
    on_jobs,
    redact_conditions,
    tally,
    target_states,
)
from backwave_django.operations.events import end_wait, send_event
from backwave_django.operations.jobs import (
    Jobs,
    cancel,
    correct,
    delete,
    dismiss,
    requeue,
    run_now,
)
from backwave_django.operations.limits import (
    lift_hold,
    open_queue,
    set_limit,
)
from backwave_django.operations.manual_runs import run_job_type
from backwave_django.operations.owners import (
    close_owner,
    erase_owner,
    owner_status,
    reopen_owner,
)
from backwave_django.operations.pauses import (
    pause,
    pause_all,
    pause_job_type,
    resume,
    resume_all,
    resume_job_type,
)
from backwave_django.operations.requeues import (
    count_dependents,
    dependents_of,
    find_outdated,
    find_overlaps,
    find_repeats,
    left_out,
)
from backwave_django.operations.schedules import (
    acknowledge_schedule,
    delete_schedule,
    pause_schedule,
    resume_schedule,
    save_schedule,
    trigger_schedule,
)
from backwave_django.operations.upkeep import (
    acknowledge_failure,
    adopt,
    drain,
    purge,
    purge_steps,
)
from backwave_django.operations.walks import run_walk
from backwave_django.operations.workflows import (
    cancel_workflow,
    restart_workflow,
    retry_workflow,
)

__all__ = [
    "STATES",
    "Jobs",
    "acknowledge_failure",
    "acknowledge_schedule",
    "actor_for",
    "adopt",
    "cancel",
    "cancel_workflow",
    "close_owner",
    "correct",
    "count_dependents",
    "delete",
    "delete_schedule",
    "dependents_of",
    "dismiss",
    "drain",
    "end_wait",
    "erase_owner",
    "find_outdated",
    "find_overlaps",
    "find_parts",
    "find_repeats",
    "left_out",
    "lift_hold",
    "on_jobs",
    "open_queue",
    "owner_status",
    "pause",
    "pause_all",
    "pause_job_type",
    "pause_schedule",
    "purge",
    "purge_steps",
    "redact_conditions",
    "reopen_owner",
    "requeue",
    "restart_workflow",
    "resume",
    "resume_all",
    "resume_job_type",
    "resume_schedule",
    "retry_workflow",
    "run_job_type",
    "run_now",
    "run_walk",
    "save_schedule",
    "send_event",
    "set_limit",
    "tally",
    "target_states",
    "trigger_schedule",
]
