"""What is going on: counts, timelines, and why a job does not run. Reads only.

Nothing here looks at more rows than it shows: counts stop at ``CAP``, lists have a limit, and no
statement walks the history. Ages of heartbeats and leases are measured by the database's clock,
``database_clock``, because the nodes' clocks differ.
"""

from backwave_django.jobs.ports import Reason
from backwave_django.monitor.activity import Activity, Minute
from backwave_django.monitor.alerts import Alert, alerts
from backwave_django.monitor.attempts import Runs, attempts_since, last_hour_of_queues
from backwave_django.monitor.causes import cause_label, kind_label, outcome_label, state_label
from backwave_django.monitor.checkpoints import have_saved
from backwave_django.monitor.clock import (
    database_clock,
    local,
    moment,
    read_instant,
    read_span,
    read_time,
    span,
)
from backwave_django.monitor.counts import CAP, Capped, LaneCounts, job_counts, lane_counts
from backwave_django.monitor.details import Attempt, JobDetail, Relative, read_job
from backwave_django.monitor.doctor import examine
from backwave_django.monitor.failures import (
    TRIAL,
    FailureRow,
    Sample,
    Trial,
    errors_of,
    failure_samples,
    failure_trials,
    failures,
    worst_failures,
)
from backwave_django.monitor.fleet import GroupHealth, group_health
from backwave_django.monitor.graph import Graph, Node, workflow_graph
from backwave_django.monitor.job_types import TypeView, type_view, type_views
from backwave_django.monitor.limits import (
    LimitView,
    closed_text,
    known_limits,
    limit_notes,
    limit_views,
    rate_text,
    read_limit_key,
    set_by,
)
from backwave_django.monitor.overview import Overview, overview
from backwave_django.monitor.policies import own_policy
from backwave_django.monitor.preflight import Stranded, stranded
from backwave_django.monitor.pumps import Pulse, PumpView, hide_problems, pump_of, pump_views
from backwave_django.monitor.queues import (
    QueueView,
    known_queues,
    known_wire_names,
    queue_view,
    queue_views,
    queues_in_use,
    worst_first,
)
from backwave_django.monitor.runs import Run
from backwave_django.monitor.schedules import (
    ScheduleView,
    Standing,
    next_runs,
    schedule_view,
    schedule_views,
)
from backwave_django.monitor.selection import CONDITIONS, JobFilter, Kind, Selection, ended_by
from backwave_django.monitor.shares import WaitingShare, waiting_shares
from backwave_django.monitor.subjects import JobAbout, jobs_about
from backwave_django.monitor.why import paused_text, why
from backwave_django.monitor.workflows import (
    Gate,
    Member,
    WorkflowDetail,
    member_counts,
    read_workflow,
    status_label,
    workflow_detail,
)

__all__ = [
    "CAP",
    "CONDITIONS",
    "TRIAL",
    "Activity",
    "Alert",
    "Attempt",
    "Capped",
    "FailureRow",
    "Gate",
    "Graph",
    "GroupHealth",
    "JobAbout",
    "JobDetail",
    "JobFilter",
    "Kind",
    "LaneCounts",
    "LimitView",
    "Member",
    "Minute",
    "Node",
    "Overview",
    "Pulse",
    "PumpView",
    "QueueView",
    "Reason",
    "Relative",
    "Run",
    "Runs",
    "Sample",
    "ScheduleView",
    "Selection",
    "Standing",
    "Stranded",
    "Trial",
    "TypeView",
    "WaitingShare",
    "WorkflowDetail",
    "alerts",
    "attempts_since",
    "cause_label",
    "closed_text",
    "database_clock",
    "ended_by",
    "errors_of",
    "examine",
    "failure_samples",
    "failure_trials",
    "failures",
    "group_health",
    "have_saved",
    "hide_problems",
    "job_counts",
    "jobs_about",
    "kind_label",
    "known_limits",
    "known_queues",
    "known_wire_names",
    "lane_counts",
    "last_hour_of_queues",
    "limit_notes",
    "limit_views",
    "local",
    "member_counts",
    "moment",
    "next_runs",
    "outcome_label",
    "overview",
    "own_policy",
    "paused_text",
    "pump_of",
    "pump_views",
    "queue_view",
    "queue_views",
    "queues_in_use",
    "rate_text",
    "read_instant",
    "read_job",
    "read_limit_key",
    "read_span",
    "read_time",
    "read_workflow",
    "schedule_view",
    "schedule_views",
    "set_by",
    "span",
    "state_label",
    "status_label",
    "stranded",
    "type_view",
    "type_views",
    "waiting_shares",
    "why",
    "workflow_detail",
    "workflow_graph",
    "worst_failures",
    "worst_first",
]
