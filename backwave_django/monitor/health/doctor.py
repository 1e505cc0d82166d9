"""A thorough check for problems, which is slower than the alerts and runs on demand."""

from collections.abc import Iterator
from datetime import datetime, timedelta
from itertools import groupby
from operator import attrgetter

from django.core.checks import run_checks
from django.db.models import Exists, Model, OuterRef, QuerySet
from django.utils.translation import gettext as _
from django.utils.translation import ngettext

from backwave_django.conf import get_config
from backwave_django.core.lifecycle.states import JobState
from backwave_django.jobs.records import Alert
from backwave_django.models import Dependency, Job, Lease
from backwave_django.models.choices import TERMINAL_STATES
from backwave_django.monitor.database import (
    PATIENT_TIMEOUT_SECONDS,
    database_clock,
    statement_timeout,
)
from backwave_django.monitor.formats import format_duration
from backwave_django.monitor.health.alert_rules import new_alert
from backwave_django.monitor.health.alerts import compute_alerts
from backwave_django.monitor.health.deploys import (
    killed_worker_alerts,
    unsynced_retention_alerts,
    unsynced_schedule_alerts,
)
from backwave_django.monitor.health.environment import unfinished_rollout_alerts
from backwave_django.monitor.health.preflight import find_unrunnable_work
from backwave_django.monitor.migrations import find_unapplied
from backwave_django.monitor.pumps import read_pump_views
from backwave_django.monitor.remedies import format_manage_command
from backwave_django.store import default_store
from backwave_django.store.maintenance.purging.jobs import has_jobs_to_purge
from backwave_django.store.maintenance.purging.targets import find_purge_targets
from backwave_django.store.opening import connection
from backwave_django.store.reads.job_order import select_of_open_edges
from backwave_django.store.reads.server import find_oldest_transaction, has_asynchronous_standby
from backwave_django.store.retention_rules import read_job_periods

#: Clocks may differ by this much before it is worth an alert.
CLOCK_TOLERANCE = timedelta(seconds=2)
#: Purges run every minute. Rows this late mean that they do not keep up, or do not run.
PURGE_TOLERANCE = timedelta(hours=1)
#: A transaction is old after this time, or after this many later transactions that have written.
SNAPSHOT_TOLERANCE = timedelta(minutes=10)
MAX_WRITES_SINCE_SNAPSHOT = 1_000
#: Stop counting inconsistent rows at this number.
MAX_ROWS_COUNTED = 100


def run_diagnostics(*, node_clock: datetime) -> tuple[Alert, ...]:
    """Return all problems found. ``node_clock`` is this machine's time."""
    clock = database_clock()
    unmigrated = tuple(_unapplied_migration_alerts())
    if unmigrated:
        return unmigrated  # the other checks need the tables
    with statement_timeout(PATIENT_TIMEOUT_SECONDS):
        alerts = compute_alerts(clock=clock)
    return (
        *_system_check_alerts(),
        *_clock_skew_alerts(clock, node_clock),
        *_asynchronous_standby_alerts(),
        *_old_transaction_alerts(),
        *alerts,
        *unfinished_rollout_alerts(),
        *killed_worker_alerts(read_pump_views(clock=clock)),
        *unsynced_schedule_alerts(clock),
        *unsynced_retention_alerts(),
        *_unrunnable_job_alerts(),
        *_consistency_alerts(),
        *_overdue_purge_alerts(clock),
    )


def _unapplied_migration_alerts() -> Iterator[Alert]:
    if names := find_unapplied(connection()):
        text = ngettext(
            "Migration %(name)s is not applied.",
            "%(count)d migrations are not applied, starting with %(name)s.",
            len(names),
        ) % {"name": names[0], "count": len(names)}
        remedy = f"python manage.py migrate backwave --database {connection().alias}"
        yield new_alert("migration", text, remedy)


def _system_check_alerts() -> Iterator[Alert]:
    tags = ["backwave", "backwave_server"]
    for message in run_checks(tags=tags, databases=[connection().alias]):
        # The standby has an alert of its own.
        if not message.is_silenced() and message.id != "backwave.W094":
            severe = message.is_serious()
            yield Alert(str(message.id), str(message.msg), str(message.hint or ""), severe)


def _clock_skew_alerts(clock: datetime, node_clock: datetime) -> Iterator[Alert]:
    offset = node_clock - clock
    if abs(offset) > CLOCK_TOLERANCE:
        text = _("This machine's clock and the database's differ by %(span)s.")
        remedy = _(
            "Synchronize both clocks, for example with NTP. Leases use the database's clock."
        )
        yield new_alert("clock", text % {"span": format_duration(abs(offset))}, remedy)


def _asynchronous_standby_alerts() -> Iterator[Alert]:
    if has_asynchronous_standby():
        text = _("The standby is asynchronous. A failover to it can lose jobs, or run them twice.")
        remedy = _("If it may take over, set synchronous_standby_names and synchronous_commit.")
        yield new_alert("standby", text, remedy)


def _old_transaction_alerts() -> Iterator[Alert]:
    snapshot = find_oldest_transaction()
    if snapshot is None:
        return
    is_old = snapshot.open_for is not None and snapshot.open_for >= SNAPSHOT_TOLERANCE
    if is_old or snapshot.later_writes >= MAX_WRITES_SINCE_SNAPSHOT:
        text = _(
            "Session %(pid)s of role %(role)s (application %(application)r) has a long-running "
            "transaction open. PostgreSQL cannot remove dead rows until it ends, so jobs get "
            "slower."
        )
        remedy = _("Let it finish, or end it: SELECT pg_terminate_backend(%(pid)s)")
        yield new_alert("snapshot", text % snapshot._asdict(), remedy % {"pid": snapshot.pid})


def _unrunnable_job_alerts() -> Iterator[Alert]:
    try:
        problem_counts, _checked = find_unrunnable_work()
    except Exception as error:  # an upcaster is the project's code
        text = _("The waiting jobs could not be checked: %(error)r") % {"error": error}
        yield new_alert("stranded", text, "python manage.py backwave_preflight")
        return
    remedy = _("Run pumps with the right code, or add an alias, a default or an upcaster.")
    for unrunnable, count in problem_counts.most_common():
        if unrunnable.schedule:
            text = _("This code cannot run schedule %(schedule)s with %(wire_name)s: %(problem)s")
        else:
            text = ngettext(
                "This code cannot run %(count)s job of %(wire_name)s: %(problem)s",
                "This code cannot run %(count)s jobs of %(wire_name)s: %(problem)s",
                count,
            )
        params = {**unrunnable._asdict(), "count": f"{count:,}"}
        yield new_alert("stranded", text % params, remedy)


def _consistency_alerts() -> Iterator[Alert]:
    alias = get_config().database
    job_of_lease = Job.objects.filter(pk=OuterRef("job_id"), state=JobState.LEASED.value)
    lease_of_job = Lease.objects.filter(job_id=OuterRef("pk"))
    live_parent = Job.objects.filter(pk=OuterRef("parent_id")).exclude(state__in=TERMINAL_STATES)
    yield from _alert_if_any_rows(
        "leaseless",
        Job.objects.using(alias).filter(~Exists(lease_of_job), state=JobState.LEASED.value),
        _("Running jobs without a lease: %(count)s."),
        _("Start a pump if none is running. It makes these jobs due again."),
    )
    yield from _alert_if_any_rows(
        "orphan_lease",
        Lease.objects.using(alias).filter(~Exists(job_of_lease)),
        _("Leases without a running job: %(count)s."),
        _("Start a pump if none is running. It deletes leases whose jobs were deleted."),
    )
    yield from _alert_if_any_rows(
        "dead_edge",
        Dependency.objects.using(alias).filter(
            ~Exists(live_parent), pk__in=select_of_open_edges("id")
        ),
        _("Open dependencies on parents that have finished or were deleted: %(count)s."),
        _("Start a pump if none is running. It closes them within a minute."),
    )


def _alert_if_any_rows(code: str, rows: QuerySet[Model], text: str, remedy: str) -> Iterator[Alert]:
    count = len(rows.values_list("pk")[: MAX_ROWS_COUNTED + 1])
    if count:
        count_label = f"{MAX_ROWS_COUNTED}+" if count > MAX_ROWS_COUNTED else str(count)
        yield new_alert(code, text % {"count": count_label}, remedy)


def _overdue_purge_alerts(clock: datetime) -> Iterator[Alert]:
    store = default_store()
    periods = read_job_periods(store)
    earlier = clock - PURGE_TOLERANCE
    # Ask what a purge would have deleted a while ago. If that is still there, purges are behind.
    targets = find_purge_targets(store.executor, periods, now=earlier)
    for (state, queue), of_queue in groupby(targets, attrgetter("state", "queue")):
        if any(has_jobs_to_purge(store, target, periods, now=earlier) for target in of_queue):
            text = _("Queue %(queue)s has %(state)s jobs older than RETENTION allows.")
            remedy = _("Start a pump, or run: %(command)s")
            command = format_manage_command("backwave_purge")
            params = {"queue": queue, "state": state, "command": command}
            yield new_alert("purge", text % params, remedy % params)
