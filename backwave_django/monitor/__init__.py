"""Read-only queries for operators: counts, timelines, and why a job is not running.

Counts stop at ``COUNT_LIMIT`` and lists are paged, but a search or a filter without an index reads
every job that it tests. Ages of heartbeats and leases are measured by the database's clock,
``database_clock``, because the nodes' clocks differ.

Most processes need none of this, so each query is imported at its first use.
"""

# Every import here is an export, so a list in __all__ would only repeat them.
# mypy: implicit-reexport
# ruff: noqa: F401 - The imports are the exports.

lazy from backwave_django.jobs.records import Alert
lazy from backwave_django.monitor.at_most_once import (
    describe_started_at_most_once,
    find_started_at_most_once_members,
    started_at_most_once_jobs,
)
lazy from backwave_django.monitor.blockers import BlockerFinder, BlockerKind, describe_pause
lazy from backwave_django.monitor.database import database_clock
lazy from backwave_django.monitor.failure_messages import (
    MAX_MESSAGES,
    FailureMessageGroup,
    FailureSample,
    read_failure_messages,
    read_failure_samples,
)
lazy from backwave_django.monitor.failures import (
    FailureGroupSummary,
    read_error_classes,
    read_failure_groups,
)
lazy from backwave_django.monitor.formats import (
    format_duration,
    format_instant,
    parse_datetime_or_age,
    parse_duration,
    parse_user_datetime,
    to_local_time,
)
lazy from backwave_django.monitor.health.alerts import compute_alerts
lazy from backwave_django.monitor.health.doctor import run_diagnostics
lazy from backwave_django.monitor.health.incidents import find_problems
lazy from backwave_django.monitor.health.overview import SystemOverview, read_overview, status
lazy from backwave_django.monitor.health.preflight import find_unrunnable_work
lazy from backwave_django.monitor.jobs.checkpoints import (
    DurableStepView,
    describe_skipped_steps,
    has_any_events,
    has_any_saved_progress,
    read_gather_workflow_ids,
    read_saved_steps,
    read_steps_skipped_on_cancel,
)
lazy from backwave_django.monitor.jobs.conditions import JobConditions
lazy from backwave_django.monitor.jobs.details import (
    AttemptDetail,
    JobDetail,
    JobWithStateReason,
    RelatedJob,
    read_job,
    read_jobs_about_subject,
    read_payload_and_error_previews,
)
lazy from backwave_django.monitor.jobs.explain import (
    blocking_reasons,
    describe_jobs_held_by_type_pause,
    explain,
    explain_job_state,
)
lazy from backwave_django.monitor.jobs.filters import FILTERS
lazy from backwave_django.monitor.jobs.mail import read_mail_subjects
lazy from backwave_django.monitor.jobs.open_waits import (
    get_open_waits,
    prefetch_open_waits,
    read_event_choices,
    read_wait_labels,
)
lazy from backwave_django.monitor.jobs.parts import (
    count_parts,
    has_any_parts,
    read_current_part_ids,
)
lazy from backwave_django.monitor.jobs.progress import (
    read_workflow_percent,
    summarize_jobs,
    summarize_workflow,
)
lazy from backwave_django.monitor.jobs.records import (
    DatabaseAncestors,
    get_job_progress,
    read_histories,
    read_history,
    read_record,
)
lazy from backwave_django.monitor.jobs.search import describe_skipped_masked_arguments
lazy from backwave_django.monitor.jobs.selection import (
    JobCountKey,
    MatchingJobs,
    filter_jobs_ended_by,
    find_jobs,
    find_matching_schedules,
)
lazy from backwave_django.monitor.jobs.timeouts import (
    describe_unfinished_job,
    describe_unfinished_workflow,
)
lazy from backwave_django.monitor.labels import (
    add_give_up_reason,
    cause_label,
    describe_job_overrides,
    outcome_kind_label,
    outcome_label,
    state_label,
)
lazy from backwave_django.monitor.limits import (
    LimitView,
    describe_closed_window,
    describe_limits,
    list_known_limits,
    normalize_entered_limit_key,
    read_limit_views,
)
lazy from backwave_django.monitor.messages import sort_by_error_frequency
lazy from backwave_django.monitor.migrations import find_unapplied
lazy from backwave_django.monitor.owners import (
    describe_owner_status,
    is_known_owner,
    read_owner_status,
    resolve_owner,
)
lazy from backwave_django.monitor.pumps import (
    PumpView,
    group_health,
    read_pump_view,
    read_pump_views,
    redact_pump_errors,
)
lazy from backwave_django.monitor.queues import (
    QueueView,
    known_queues,
    known_wire_names,
    queue_names,
    queues_in_use,
    read_queue_view,
    read_queue_views,
    sort_queues_by_urgency,
)
lazy from backwave_django.monitor.schedules import (
    ScheduledRun,
    ScheduleStatus,
    ScheduleView,
    describe_waiting_runs,
    next_runs,
    read_manual_runs,
    read_schedule_view,
    read_schedule_views,
    schedule_backlog_warnings,
)
lazy from backwave_django.monitor.stats.attempts import (
    SPANS,
    AttemptHistory,
    AttemptStats,
    JobTypeView,
    TimeSpan,
    count_attempts_since,
    read_attempt_histories,
    read_attempt_history,
    read_job_type_view,
    read_job_type_views,
)
lazy from backwave_django.monitor.stats.counts import (
    CappedCount,
    count_jobs_by_queue,
    count_jobs_by_state,
)
lazy from backwave_django.monitor.stats.shares import read_waiting_shares
lazy from backwave_django.monitor.trial_requeues import (
    TRIAL_REQUEUE_SIZE,
    TrialRequeueResult,
    read_trial_requeues,
)
lazy from backwave_django.monitor.type_pauses import paused_types
lazy from backwave_django.monitor.workflows import (
    MAX_NODES,
    GraphNode,
    WorkflowDetail,
    WorkflowGraph,
    count_workflow_jobs_by_state,
    read_cancelled_step_names,
    read_workflow,
    read_workflow_detail,
    read_workflow_graph,
    read_workflow_job_ids,
    workflow_status_label,
)
