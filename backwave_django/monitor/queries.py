"""The exports of the package ``monitor``, which imports this module at their first use."""

# Every import here is an export, so a list in __all__ would only repeat them.
# mypy: implicit-reexport
# ruff: noqa: F401 - The imports are the exports.

from backwave_django.jobs.ports import Alert
from backwave_django.monitor.database import database_clock
from backwave_django.monitor.failures import (
    MAX_MESSAGES,
    TRIAL,
    FailureMessage,
    FailureRow,
    Sample,
    Trial,
    errors_of,
    failure_groups,
    failure_messages,
    failure_samples,
    failure_trials,
)
from backwave_django.monitor.formats import (
    format_duration,
    format_instant,
    local,
    parse_duration,
    read_instant,
    read_time,
)
from backwave_django.monitor.health.alerts import alerts, alerts_by_cause
from backwave_django.monitor.health.doctor import examine
from backwave_django.monitor.health.migrations import find_unapplied
from backwave_django.monitor.health.overview import Overview, overview, status
from backwave_django.monitor.health.preflight import find_stranded
from backwave_django.monitor.jobs.checkpoints import (
    Step,
    have_saved,
    held_back,
    held_back_text,
    label_waits,
    saved_steps,
    waits_of,
    workflows_of,
)
from backwave_django.monitor.jobs.details import (
    AttemptDetail,
    JobAbout,
    JobDetail,
    Relative,
    jobs_about,
    read_job,
)
from backwave_django.monitor.jobs.explain import (
    blocking_reasons,
    explain,
    held_job_notes,
    paused_text,
    why,
)
from backwave_django.monitor.jobs.records import (
    DatabaseAncestors,
    progress_of,
    read_history,
    read_record,
)
from backwave_django.monitor.jobs.search import skipped_text
from backwave_django.monitor.jobs.selection import (
    CONDITIONS,
    JobConditions,
    Kind,
    Selection,
    ended_by,
    find_jobs,
    schedules_about,
)
from backwave_django.monitor.labels import (
    cause_label,
    kind_label,
    outcome_label,
    own_policy,
    state_label,
)
from backwave_django.monitor.limits import (
    LimitView,
    closed_text,
    known_limits,
    limit_notes,
    limit_views,
    read_limit_key,
)
from backwave_django.monitor.messages import commonest_first
from backwave_django.monitor.pumps import PumpView, group_health, hide_problems, pump_of, pump_views
from backwave_django.monitor.queues import (
    QueueView,
    known_queues,
    known_wire_names,
    queue_names,
    queue_pauses,
    queue_view,
    queue_views,
    queues_in_use,
    worst_first,
)
from backwave_django.monitor.schedules import (
    Run,
    ScheduleStatus,
    ScheduleView,
    next_runs,
    pile_up_warnings,
    schedule_view,
    schedule_views,
)
from backwave_django.monitor.stats.attempts import (
    SPANS,
    History,
    Runs,
    Span,
    TypeView,
    attempts_since,
    histories,
    history,
    type_view,
    type_views,
)
from backwave_django.monitor.stats.counts import Capped, job_counts, lane_counts
from backwave_django.monitor.stats.shares import waiting_shares
from backwave_django.monitor.type_pauses import old_pump_warnings, paused_types
from backwave_django.monitor.workflows import (
    MAX_NODES,
    GraphNode,
    WorkflowDetail,
    WorkflowGraph,
    member_counts,
    read_workflow,
    status_label,
    workflow_detail,
    workflow_graph,
)
