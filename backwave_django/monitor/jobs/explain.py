"""Why a job is not running: every reason, in the order in which a claim checks them.

The first reason that blocks is the decisive one. The others are listed too, so that an operator can
fix them all together. A job that nothing blocks has one reason, which says what happens next.

The kind of an edge is "line" if the parent is the job ahead in a line, and "gather" if the parent
is one of the child's parts. A ``Closing`` says when an owner was closed, and by whom.

Start with ``iter_job_state_reasons``, which chooses the ``_explain_...`` functions by the state.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import nullcontext
from datetime import datetime, timedelta
from functools import cache, cached_property
from uuid import UUID

from django.db import OperationalError, ProgrammingError, transaction
from django.db.models import Exists, OuterRef
from django.utils.translation import gettext as _
from django.utils.translation import ngettext

from backwave_django.conf import get_config
from backwave_django.core.bounds import UNTIL_RESUMED
from backwave_django.core.celery_names import readable_job_name
from backwave_django.core.lifecycle.batches import BatchKey, add_batch_wait
from backwave_django.core.lifecycle.job import EdgeMode, to_job_type_version
from backwave_django.core.lifecycle.states import (
    REQUEUEABLE_STATES,
    TERMINAL_JOB_STATES,
    Cause,
    JobState,
)
from backwave_django.core.lifecycle.trials import TrialStage
from backwave_django.core.lifecycle.workflow_seals import WorkflowSeal
from backwave_django.core.lifecycle.workflows import REQUEUE_REST_JOB_TYPE
from backwave_django.core.limits.capacity import Reservation
from backwave_django.core.limits.kept import keys_needed_to_start
from backwave_django.core.limits.keys import job_limit_keys, queue_and_limit_keys, queue_key
from backwave_django.core.limits.subqueues import Subqueue
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.records import Reason
from backwave_django.jobs.validators import is_autodiscovered_module
from backwave_django.models import Dependency, Job, Lease, Outcome, Pump
from backwave_django.models.queue import ParkedJob
from backwave_django.monitor import remedies
from backwave_django.monitor.at_most_once import started_at_most_once_jobs
from backwave_django.monitor.blockers import Blocker, BlockerFinder, BlockerKind
from backwave_django.monitor.database import database_clock
from backwave_django.monitor.formats import format_duration, format_instant, format_number
from backwave_django.monitor.jobs.checkpoints import read_position_saved_at
from backwave_django.monitor.jobs.closings import Closing, find_closings
from backwave_django.monitor.jobs.lines import read_line, read_line_labels
from backwave_django.monitor.jobs.open_waits import get_open_waits
from backwave_django.monitor.jobs.superseded import find_superseded_jobs
from backwave_django.monitor.labels import describe_how_job_ended, describe_last_error
from backwave_django.monitor.migrations import RECENT_JOB_COLUMNS, find_unapplied
from backwave_django.monitor.owners import explain_closed_owner
from backwave_django.monitor.pumps import (
    ENDED_PUMP_STATES,
    PumpView,
    count_leases_by_pump,
    read_pump_view,
    read_pump_views,
)
from backwave_django.monitor.remedies import hanging_job_advice
from backwave_django.monitor.row_schedules import describe_cancellation
from backwave_django.monitor.starts import count_starts
from backwave_django.monitor.stats.counts import COUNT_LIMIT, CappedCount
from backwave_django.monitor.waits import describe_wait
from backwave_django.store import default_store
from backwave_django.store.backends import backend_for_alias
from backwave_django.store.claim.reservations import read_reservations
from backwave_django.store.dismissals import get_dismissal
from backwave_django.store.maintenance.pending_timeouts import has_open_transaction
from backwave_django.store.opening import connection
from backwave_django.store.tenant_jobs import other_tenants_job_ids

#: The maximum number of parents that the reasons name.
MAX_PARENTS = 20


class JobStartConditions:
    """A cache of the blockers and pumps that decide whether ``jobs`` can start.

    Each is read once, when it is first needed. Reasons say who paused a queue, and why, only if
    ``pauses`` is true.
    """

    def __init__(self, jobs: Sequence[Job], *, clock: datetime, pauses: bool = True) -> None:
        self._clock = clock
        self._pauses = pauses
        self.read_line = cache(read_line)
        self.blockers = BlockerFinder(
            queues={job.queue for job in jobs},
            keys={key for job in jobs for key in queue_and_limit_keys(job.queue, job.limit_key)},
            clock=clock,
            pause_details=pauses,
        )

    def describe_first_in_line(self, job: Job) -> str:
        """Return why the first job of a line has not finished, with its last error."""
        # That job may have another queue or other limit keys, which this object has not read.
        context = JobStartConditions([job], clock=self._clock, pauses=self._pauses)
        return summarize_unfinished_job(job, self._clock, context)

    @cached_property
    def limit_slot_reservations(self) -> Mapping[str, Reservation]:
        """The reservation that keeps the next free slot of each limit key for a waiting job."""
        keys = [key for key, view in self.blockers.limits.items() if view.may_be_reserved]
        return read_reservations(default_store(), keys, now=self._clock)

    @cached_property
    def pumps(self) -> Sequence[PumpView]:
        """The pumps that are currently taking jobs."""
        return read_pump_views(clock=self._clock, gone=False)

    @cached_property
    def running_count_by_pump(self) -> Mapping[UUID, int]:
        """How many jobs each busy pump is running."""
        return count_leases_by_pump()


def explain_job_state(
    job: Job, *, clock: datetime, context: JobStartConditions | None = None
) -> tuple[Reason, ...]:
    """Return the reasons for a job's state, the decisive one first.

    ``clock`` is the database's time.
    """
    return (*iter_job_state_reasons(job, clock, context), *_explain_saved_position(job, clock))


def main_reason_text(reasons: Iterable[Reason]) -> str:
    """Return the text of the first blocking reason, or of the first reason if none blocks."""
    first = ""
    for reason in reasons:
        if reason.blocks:
            return reason.text
        first = first or reason.text
    return first


def summarize_unfinished_job(job: Job, clock: datetime, context: JobStartConditions) -> str:
    """Return the main reason for a job's state, and the class of its last error."""
    text = main_reason_text(iter_job_state_reasons(job, clock, context))
    outcome = _read_last_outcome(job) if job.fingerprint else None
    if outcome is None or not outcome.error_class or outcome.error_class in text:
        return text
    return f"{text} {describe_last_error(outcome.error_class)}"


def iter_job_state_reasons(
    job: Job, clock: datetime, context: JobStartConditions | None = None
) -> Iterator[Reason]:
    """Yield the reasons for a job's state.

    Each reason is read from the database only when it is needed.
    """
    state = JobState(job.state)
    if state in TERMINAL_JOB_STATES:
        yield from _explain_ended(job, clock)
        yield from _explain_dismissal(job, clock)
        if state in REQUEUEABLE_STATES:
            yield from explain_closed_owner(job)
        return
    yield from explain_closed_owner(job)
    if state is JobState.AWAITING:
        yield from _explain_waiting_for_parents(
            job, context or JobStartConditions([job], clock=clock)
        )
        return
    if state is JobState.LEASED:
        yield from _explain_running(job, clock)
    else:
        context = context or JobStartConditions([job], clock=clock)
        blocked = False
        for reason in _explain_scheduled(job, clock, context):
            blocked = True
            yield reason
        if not blocked:
            yield _explain_why_not_yet_claimed(job, context)
        yield from _explain_fair_share_wait(job, clock)
        yield from _explain_smaller_call(job)
    yield from _explain_lost_processes(job, clock)


def _explain_dismissal(job: Job, clock: datetime) -> Iterator[Reason]:
    if job.get_deferred_fields().issuperset(RECENT_JOB_COLUMNS):
        return  # The job was read for a data migration, in which these columns may not exist yet.
    if (dismissal := get_dismissal(job)) is None:
        return
    if dismissal.corrected_as is None:
        text = _("The job was dismissed %(time)s, so requeues skip it.")
    else:
        text = _("The job was corrected %(time)s, and job %(job)s has taken its place.")
    text %= {"time": format_instant(dismissal.at, now=clock), "job": dismissal.corrected_as}
    yield Reason("dismissed", text, blocks=False)


def _explain_saved_position(job: Job, clock: datetime) -> Iterator[Reason]:
    """Yield a note if the next attempt continues from a saved position."""
    position_saved_at = (
        read_position_saved_at(job.pk) if job.run and job.state != JobState.SUCCEEDED else None
    )
    if position_saved_at is None:
        return
    if job.state in REQUEUEABLE_STATES:
        text = _("The job saved its position %(time)s. If you requeue it, it continues from there.")
    else:
        text = _("The job saved its position %(time)s. The next attempt continues from there.")
    yield Reason(
        "saved", text % {"time": format_instant(position_saved_at, now=clock)}, blocks=False
    )


def explain(job_id: UUID, *, clock: datetime) -> tuple[Reason, ...]:
    """Return the reasons for the state of the job ``job_id``, or ``()`` if it does not exist."""
    job = _read_job_to_explain(job_id)
    if job is None or other_tenants_job_ids(pk=job_id):
        return ()
    return explain_job_state(job, clock=clock)


def _read_job_to_explain(job_id: UUID) -> Job | None:
    """Read a job without its large columns, even if the newest migrations are not applied yet."""
    using = get_config().database
    jobs = Job.objects.using(using).defer("payload", "output").filter(pk=job_id)
    try:
        # The savepoint keeps a missing column from breaking the caller's transaction.
        with transaction.atomic(using) if connection().in_atomic_block else nullcontext():
            return jobs.first()
    except OperationalError, ProgrammingError:
        # This check is slow, and a website's role may not be allowed to read the migrations.
        if not find_unapplied(connection()):
            raise
    # The caller is probably a project's data migration, which runs before the newest columns exist.
    return jobs.defer(*RECENT_JOB_COLUMNS).first()


def blocking_reasons(job_ids: Sequence[UUID], *, pauses: bool) -> list[str]:
    """Return the distinct reasons that keep scheduled jobs from starting now."""
    rows = Job.objects.using(get_config().database).defer("payload", "output")
    jobs = list(rows.filter(pk__in=job_ids, state=JobState.SCHEDULED))
    clock = database_clock()
    context = JobStartConditions(jobs, clock=clock, pauses=pauses)
    reasons = (reason for job in jobs for reason in _explain_scheduled(job, clock, context))
    return list(dict.fromkeys(reason.text for reason in reasons if reason.blocks))


def blocking_limits(job: Job, context: JobStartConditions) -> tuple[str, ...]:
    """Return the names of the queue and the limit keys that block the job.

    Each of them blocks it with a concurrency limit, a rate limit or a hold.
    """
    is_waiting = job.state == JobState.SCHEDULED
    keys = sorted(_keys_needed(job)) if is_waiting else ()
    return tuple(dict.fromkeys(each.subject for each in context.blockers.find(keys=keys)))


def _keys_needed(job: Job) -> tuple[str, ...]:
    """Return the limit keys under which a job needs capacity, including that of its queue."""
    return (queue_key(job.queue), *keys_needed_to_start(job.limit_key))


def _describe_end_by_closing(job: Job, closing: Closing, clock: datetime) -> str:
    text = _("The job was cancelled because its owner, %(owner)s, was closed %(time)s.")
    text %= {"owner": job.owner, "time": format_instant(closing.at, now=clock)}
    return text if count_starts(job) else text + " " + _("Its function never ran.")


def _describe_end(job: Job, closing: Closing | None, clock: datetime) -> str:
    """Return why a job has ended, and what an operator should know before a requeue."""
    # A running job that was superseded has the cause of an operator's cancellation. Only its edge
    # shows the real reason.
    if edge := find_superseded_jobs([job]).get(job.pk):
        if edge.kind == "line":
            text = _("Job %(job)s superseded this one while it was running.")
        else:
            text = _("This job was stopped because it is a part of the superseded job %(job)s.")
        text %= {"job": edge.child_id}
    elif closing is not None:
        text = _describe_end_by_closing(job, closing, clock)
    elif cancellation := describe_cancellation(job):
        text = cancellation
    else:
        may_have_error = job.state != JobState.SUCCEEDED
        text = describe_how_job_ended(job, _read_last_outcome(job) if may_have_error else None)
    if job.state == JobState.DEAD_LETTERED and job.at_most_once:
        text += " " + _("It has at_most_once, and its work may already be done.")
    if job.workflow and job.state in REQUEUEABLE_STATES:
        for seal in default_store().read_seals_by_job([job.pk]).values():
            text += " " + _describe_workflow_seal(seal)
    return text


def _explain_ended(job: Job, clock: datetime) -> Iterator[Reason]:
    closing = find_closings([job]).get(job.pk)
    yield Reason("ended", _describe_end(job, closing, clock), blocks=False)
    if closing is not None and closing.actor_name:
        params = {"who": closing.actor_name, "owner": job.owner}
        yield Reason("closed_by", _("%(who)s closed %(owner)s.") % params, blocks=False)
    if job.cause == Cause.PARENT:
        yield from _explain_cancelled_by_parent(job)
    if job.state == JobState.QUARANTINED:
        requeue_advice = _("Finally, requeue the job: %(command)s") % {
            "command": remedies.format_manage_command("backwave_requeue", job.pk)
        }
        yield Reason(
            "quarantined",
            f"{remedies.unknown_job_type_advice(job.wire_name)} {requeue_advice}",
            blocks=False,
        )
    if job.state == JobState.SUCCEEDED and _read_last_lost_attempt(job) is not None:
        text = _(
            "An earlier attempt was lost when its process died. It did not count as an attempt."
        )
        yield Reason("lost", text, blocks=False)
    if job.cause == Cause.SUPERSEDED and job.unique_key is not None:
        same_key_jobs = Job.objects.using(get_config().database).filter(unique_key=job.unique_key)
        # Ids grow with time: the next one under the key is the one that replaced this job.
        replacement_id = (
            same_key_jobs.filter(pk__gt=job.pk).order_by("pk").values_list("pk", flat=True).first()
        )
        if replacement_id is not None:
            text = _("Job %(job)s replaced this one. Both have the unique key %(key)s.")
            params = {"job": str(replacement_id), "key": job.unique_key}
            yield Reason("duplicate", text % params, blocks=False)


def _describe_workflow_seal(seal: WorkflowSeal) -> str:
    if seal.restarted_as is None:
        return _("Its workflow has been cancelled. Only a retry of the workflow runs its jobs.")
    return _("Its workflow has been restarted, as workflow %(copy)s.") % {"copy": seal.restarted_as}


def _is_any_in_sealed_workflow(job_ids: Sequence[UUID]) -> bool:
    return bool(default_store().read_seals_by_job(job_ids))


def _explain_cancelled_by_parent(job: Job) -> Iterator[Reason]:
    """Yield the parents that have failed, or advice if they have all been requeued since."""
    failed = list(_explain_failed_parents(job))
    yield from failed
    # The job that finishes a trial requeue is meant to be cancelled if its parents fail, so it gets
    # no advice to requeue it. See ``operations.trial_requeues``.
    needs_advice = not failed and job.wire_name != REQUEUE_REST_JOB_TYPE
    if needs_advice and not _is_any_in_sealed_workflow([job.pk]):
        text = _("That parent has been requeued since. Requeue this job too: %(command)s")
        yield Reason(
            "stranded",
            text % {"command": remedies.format_manage_command("backwave_requeue", job.pk)},
            blocks=False,
        )


def _explain_failed_parents(job: Job) -> Iterator[Reason]:
    """Yield the parents that have failed or are gone, and how to requeue them if that helps."""
    using = get_config().database
    edges = Dependency.objects.using(using).filter(child_id=job.pk, mode=EdgeMode.ON_SUCCESS.value)
    not_failed = Job.objects.filter(pk=OuterRef("parent_id")).exclude(state__in=REQUEUEABLE_STATES)
    # The double negation also finds the parents that have been deleted.
    failed = edges.filter(~Exists(not_failed)).order_by("id")
    parent_ids = list(failed.values_list("parent_id", flat=True)[:MAX_PARENTS])
    parents_by_id = (
        Job.objects.using(using).only("id", "wire_name", "state", "cause").in_bulk(parent_ids)
    )
    for parent_id in parent_ids:
        parent = parents_by_id.get(parent_id)
        params = {"parent": str(parent_id)}
        if parent is None:
            text = _("Parent job %(parent)s no longer exists.")
            yield Reason("parent", text % params, blocks=False)
        else:
            params |= {"type": parent.wire_name, "state": parent.get_state_display()}
            text = _("Parent %(type)s %(parent)s did not succeed (%(state)s).")
            yield Reason("parent", text % params, blocks=False)
    # A parent that was cancelled because of another one cannot be requeued by itself.
    causes = {parent.cause for parent in parents_by_id.values()}
    do_all_exist = len(parents_by_id) == len(parent_ids)
    are_all_listed = len(parent_ids) < MAX_PARENTS
    can_requeue = do_all_exist and are_all_listed and Cause.PARENT not in causes
    needs_advice = parent_ids and can_requeue and job.wire_name != REQUEUE_REST_JOB_TYPE
    if needs_advice and not _is_any_in_sealed_workflow([job.pk, *parent_ids]):
        text = _("To run this job again, requeue its parents: %(command)s")
        if started_at_most_once_jobs().filter(pk__in=parent_ids).exists():
            text = _(
                "A parent has at_most_once, and its work may already be done. If you are sure that "
                "it is not, requeue the parents: %(command)s"
            )
        command = remedies.format_manage_command("backwave_requeue", *parent_ids)
        yield Reason("requeue_parents", text % {"command": command}, blocks=False)


def _explain_lost_processes(job: Job, clock: datetime) -> Iterator[Reason]:
    """Yield notes on lost or crashed processes that ran the job. They do not block it."""
    loss = _read_last_lost_attempt(job) if job.lost else None
    if loss is not None:
        text = _(
            "The process that ran this job was lost %(time)s, possibly because of another job. "
            "That did not count as an attempt. Until an attempt ends normally, workers keep the "
            "job apart from others, to find out which one is to blame."
        )
        time = format_instant(loss.finished_at, now=clock)
        yield Reason("lost", text % {"time": time}, blocks=False)
    if job.crashed:
        text = _(
            "This job has killed its own process (%(count)d times in a row). Nothing else was "
            "running in that process."
        )
        yield Reason("crashed", text % {"count": job.crashed}, blocks=False)


def _read_last_lost_attempt(job: Job) -> Outcome | None:
    """Return the job's last lost attempt, or ``None``.

    A job that ran only once, and was not lost, needs no query.
    """
    if job.run == 1 and not job.lost:
        return None
    # A loss is stored as an outcome of the kind "lapsed".
    outcomes = Outcome.objects.using(get_config().database).filter(job_id=job.pk, kind="lapsed")
    return outcomes.only("finished_at").order_by("-id").first()


def _explain_scheduled(job: Job, clock: datetime, context: JobStartConditions) -> Iterator[Reason]:
    """Yield what keeps a scheduled job from starting.

    The order is: its deadline and type, its due time, its queue and limit keys, the reservations of
    other jobs, and the lack of a pump that can run it.
    """
    own = list(context.blockers.find(deadline=job.deadline, wire_name=job.wire_name))
    yield from _explain_blockers(own)
    # The pause of a type postpones its jobs to the end of the pause, or to ``UNTIL_RESUMED`` if it
    # has no end. Such a due time is not a reason of its own.
    pause_ends = [each.ends_at for each in own if each.kind is BlockerKind.PAUSED]
    if not pause_ends and job.due_at == UNTIL_RESUMED:
        text = _("The job's type has been resumed. A pump is about to make the job due again.")
        yield Reason("paused", text)
    if job.due_at > clock and job.due_at not in {UNTIL_RESUMED, *pause_ends}:
        waits = [describe_wait(wait, clock) for wait in get_open_waits(job)[:MAX_PARENTS]]
        yield from (Reason("not_due", text) for text in waits or [_describe_not_due(job, clock)])
    yield from _explain_blockers(context.blockers.find(queue=job.queue, keys=_keys_needed(job)))
    for key in job_limit_keys(job.limit_key):
        reservation = context.limit_slot_reservations.get(key)
        if reservation and not reservation.is_for(
            Subqueue(job.queue, job.priority, job.share, job.limit_key)
        ):
            text = _(
                "The next slot of limit key %(name)s is reserved for a job with %(keys)s "
                "in queue %(queue)s."
            )
            owner = reservation.waiter.subqueue
            params = {
                "name": key,
                "keys": ", ".join(job_limit_keys(owner.key)),
                "queue": owner.queue,
            }
            yield Reason("reserved", text % params, blocks=False)
    yield from _explain_missing_pump(job, context.pumps)


def _explain_blockers(blockers: Iterable[Blocker]) -> Iterator[Reason]:
    return (Reason(blocker.kind.value, blocker.describe()) for blocker in blockers)


def _describe_not_due(job: Job, clock: datetime) -> str:
    """Return when a job is due, and why it was postponed, judging by its last outcome."""
    last_outcome = _read_last_outcome(job) if job.run else None
    outcome_kind = None if last_outcome is None else last_outcome.kind
    due = format_instant(job.due_at, now=clock)
    if last_outcome is not None and outcome_kind in {"failed", "timed_out"}:
        text = _("Attempt %(attempt)d failed (%(error)s). The next attempt is due %(time)s.")
        error = last_outcome.error_class or last_outcome.kind
        text %= {"attempt": last_outcome.attempt, "error": error, "time": due}
        if job.spent and job.retry_until is not None:
            end = _("Retries end %(time)s.") % {"time": format_instant(job.retry_until, now=clock)}
            text = f"{text} {end}"
        return text
    if last_outcome is not None and outcome_kind == "released" and last_outcome.error_class:
        text = _(
            "The job was interrupted %(count)d times in a row (%(error)s). It is due %(time)s."
        )
        return text % {
            "count": job.interrupted or 0,
            "error": last_outcome.error_class,
            "time": due,
        }
    if outcome_kind in {"lapsed", "crashed"}:
        return _("The next attempt is due %(time)s.") % {"time": due}
    if outcome_kind == "snoozed" and (key := _read_outage_key(job)):
        text = _("The job has met an outage of limit key %(key)s. It is due %(time)s.")
        return text % {"key": key, "time": due}
    if outcome_kind == "snoozed":
        return _("The job snoozed itself. It is due %(time)s.") % {"time": due}
    if not job.run and job.due_at <= add_batch_wait(clock, _get_batch_key(job)):
        text = _("The job waits for others to join its batch. It is due %(time)s at the latest.")
        return text % {"time": due}
    if outcome_kind == "unroutable":
        text = _("No pump has been able to run this job yet. It will be offered again %(time)s.")
        return text % {"time": due}
    return _("The job is due %(time)s.") % {"time": due}


def _get_batch_key(job: Job) -> str | None:
    # The column is deferred when a project's data migration reads jobs, as it may not exist yet.
    return None if "batch_key" in job.get_deferred_fields() else job.batch_key


def _explain_smaller_call(job: Job) -> Iterator[Reason]:
    """Yield a note if a call of the job has failed, and is being narrowed down."""
    key = _get_batch_key(job)
    if max_items := key and BatchKey.decode(key).max_items:
        text = ngettext(
            "A call that this job shared has failed. To find the cause, it runs alone next.",
            "A call that this job shared has failed. To find the cause, its next call has at most "
            "%(count)d items.",
            max_items,
        )
        yield Reason("batch", text % {"count": max_items}, blocks=False)


def describe_jobs_held_by_type_pause(name: str) -> Iterator[str]:
    """Yield a sentence that says how many jobs the pause of the type ``name`` holds back.

    These are the jobs that would be due without the pause.
    """
    is_waiting = Exists(Job.objects.filter(pk=OuterRef("pk"), state=JobState.SCHEDULED))
    parked = ParkedJob.objects.using(get_config().database)
    held_back = parked.filter(is_waiting, pause__in=registry.get_name_and_aliases(name))
    if number := held_back[: COUNT_LIMIT + 1].count():
        text = ngettext(
            "%(count)s job is waiting for the pause to end.",
            "%(count)s jobs are waiting for the pause to end.",
            number,
        )
        yield text % {"count": CappedCount(min(number, COUNT_LIMIT), more=number > COUNT_LIMIT)}


def _read_outage_key(job: Job) -> str | None:
    """Return the limit key whose outage the job's last attempt has met, if it has met one."""
    # The recent columns are deferred in a data migration, where ``outage_key`` may not exist yet.
    if job.limit_key is None or job.get_deferred_fields().issuperset(RECENT_JOB_COLUMNS):
        return None
    outcomes = Outcome.objects.using(get_config().database).filter(job_id=job.pk, run=job.run)
    return outcomes.values_list("outage_key", flat=True).first()


def _explain_missing_pump(job: Job, pumps: Sequence[PumpView]) -> Iterator[Reason]:
    """Yield a reason if no pump serves the job's queue, or none of those can run its type."""
    serving = [pump for pump in pumps if pump.serves(job.queue)]
    if not serving and remedies.find_group_for_queue(job.queue) is None:
        text = _("No pump serves queue %(queue)s.") % {"queue": job.queue}
        yield Reason("no_pump", f"{text} {remedies.unserved_queue_advice()}")
    elif not serving:
        if pumps:
            text = _("No pump serves queue %(queue)s. Start one: %(command)s")
        else:
            text = _("No pump is running. Start one: %(command)s")
        command = remedies.start_pumps_command(remedies.find_group_for_queue(job.queue))
        yield Reason("no_pump", text % {"queue": job.queue, "command": command})
    elif not (
        any(pump.can_run_job_type(job.wire_name, job.payload_version) for pump in serving)
        or _is_imported_on_demand(job.wire_name)
    ):
        text = _("No pump on this queue can run %(type)s version %(version)d.")
        params = {
            "type": readable_job_name(job.wire_name),
            "version": to_job_type_version(job.payload_version),
        }
        advice = _unknown_type_advice(job.wire_name, serving)
        yield Reason("unknown_type", f"{text % params} {advice}")


def _is_imported_on_demand(wire_name: str) -> bool:
    """Return whether a job type is a task that pumps import on demand, and so do not list."""
    try:
        return registry.load_on_demand(wire_name) is not None
    except Exception:  # whatever its module raises, the page of its job still opens
        return False


def _unknown_type_advice(wire_name: str, pumps: Sequence[PumpView]) -> str:
    versions = [view.pump.wire_names.get(wire_name) for view in pumps]
    if known := [version for version in versions if isinstance(version, int)]:
        text = _("The workers know only version %(version)d. Restart them with the newer code.")
        return text % {"version": max(known)}
    job_type = registry.declared(wire_name)
    if job_type is None or is_autodiscovered_module(job_type.module):
        return remedies.unknown_job_type_advice(wire_name)
    text = _(
        "If you have just added this job type, restart the pumps. Otherwise, they do not import "
        "%(module)s, which declares it. Import that module in the jobs or tasks module of an "
        "installed app."
    )
    return text % {"module": job_type.module}


def _explain_why_not_yet_claimed(job: Job, context: JobStartConditions) -> Reason:
    """Return why a job that nothing else blocks has not started.

    Either all slots are busy, or the job is waiting its turn in the queue.
    """
    serving = [view.pump for view in context.pumps if view.serves(job.queue)]
    slots = sum(pump.pool_size for pump in serving)
    running = sum(context.running_count_by_pump.get(pump.pk, 0) for pump in serving)
    if 0 < slots <= running:
        text = ngettext(
            "The only slot for queue %(queue)s is busy.",
            "All %(slots)d slots for queue %(queue)s are busy.",
            slots,
        )
        advice = _("Wait, or start another pump: %(command)s")
        if _is_second_pump_refused(serving[0]):
            advice = _("Wait, or raise POOL_SIZE and restart the pump: %(command)s")
        command = remedies.start_pumps_command(serving[0].group)
        params = {"slots": slots, "queue": job.queue, "command": command}
        return Reason("busy", f"{text} {advice}" % params)
    text = _("Nothing blocks this job. It is waiting its turn in queue %(queue)s.")
    return Reason("claimable", text % {"queue": job.queue}, blocks=False)


def _is_second_pump_refused(pump: Pump) -> bool:
    """Return whether ``runpumps`` would refuse to start a second pump.

    It does so for atomic jobs on SQLite.
    """
    runs_atomic_type = (
        job_type.wire_name in pump.wire_names for job_type in registry.all() if job_type.atomic
    )
    return backend_for_alias(get_config().database).has_one_writer and any(runs_atomic_type)


def _explain_fair_share_wait(job: Job, clock: datetime) -> Iterator[Reason]:
    """Yield a note that a due job takes turns with other shares, if it belongs to a share."""
    if job.share and job.due_at <= clock:
        text = _("Share %(share)s takes turns with the other jobs in queue %(queue)s.")
        yield Reason("share", text % {"share": job.share, "queue": job.queue}, blocks=False)


def _explain_waiting_for_parents(job: Job, context: JobStartConditions) -> Iterator[Reason]:
    """Yield what an awaiting job waits for: its line, its parts, or else its parents."""
    edges = Dependency.objects.using(get_config().database).filter(child_id=job.pk, settled=False)
    edges_by_parent = {edge.parent_id: edge for edge in edges[: MAX_PARENTS + 1]}
    parent_rows = Job.objects.using(get_config().database).filter(pk__in=edges_by_parent)
    parents_by_id = {parent.pk: parent for parent in parent_rows.only("id", "wire_name", "state")}
    if job.unique_key and any(edge.kind == "line" for edge in edges_by_parent.values()):
        yield from _explain_waiting_for_unique_key(job.pk, job.unique_key, context)
        yield from _explain_blocked_types([job, *parents_by_id.values()], context)
        return
    if edges_by_parent and (waits := get_open_waits(job)):
        text = ngettext(
            "The job is waiting at “%(name)s” for %(count)s job that it gathers.",
            "The job is waiting at “%(name)s” for %(count)s jobs that it gathers.",
            job.pending_parents,
        )
        yield Reason(
            "gather", text % {"name": waits[0].name, "count": format_number(job.pending_parents)}
        )
        yield from _explain_blocked_types([job, *parents_by_id.values()], context)
        return
    line_labels = read_line_labels(parents_by_id.values())
    for parent_id in list(edges_by_parent)[:MAX_PARENTS]:
        parent = parents_by_id.get(parent_id)
        params = {"parent": str(parent_id)}
        if parent is None:
            text = _(
                "Parent job %(parent)s no longer exists. The next maintenance sweep updates this "
                "job."
            )
        else:
            state = line_labels.get(parent_id) or parent.get_state_display()
            params |= {"type": parent.wire_name, "state": state}
            text = _("The job is waiting for parent %(type)s %(parent)s (%(state)s).")
        yield Reason("parent", text % params)
    yield from _explain_blocked_types([job, *parents_by_id.values()], context)
    if len(edges_by_parent) > MAX_PARENTS:
        yield Reason("parent", _("The job has more parents than are listed here."))
    if not edges_by_parent:
        yield Reason(
            "unsettled",
            _("All parents have finished. The next maintenance sweep updates this job."),
        )


def _explain_blocked_types(jobs: Iterable[Job], context: JobStartConditions) -> Iterator[Reason]:
    """Yield the reasons that block the types of ``jobs``."""
    for name in dict.fromkeys(job.wire_name for job in jobs):
        yield from _explain_blockers(context.blockers.find(wire_name=name))


def _explain_waiting_for_unique_key(
    job_id: UUID, key: str, context: JobStartConditions
) -> Iterator[Reason]:
    """Yield a job's position in the line of its unique key, and what the first job is doing."""
    first, positions = context.read_line(key)
    if position := positions.get(job_id):
        text = _("The job is number %(position)s in line for the unique key %(key)s.")
        yield Reason("line", text % {"key": key, "position": format_number(position)})
    else:
        yield Reason("line", _("The job is in line for the unique key %(key)s.") % {"key": key})
    if first is not None:
        text = _("First in line is %(type)s %(job)s.")
        text %= {"type": readable_job_name(first.wire_name), "job": first.pk}
        if not other_tenants_job_ids(pk=first.pk):
            text = f"{text} {context.describe_first_in_line(first)}"
        yield Reason("first_in_line", text)


def _explain_running(job: Job, clock: datetime) -> Iterator[Reason]:
    leases = Lease.objects.using(get_config().database).defer(
        "log", "stack", "sampled_at", "leader"
    )
    lease = leases.filter(job_id=job.pk).first()
    if lease is None:
        yield Reason(
            "no_lease", _("The job has no lease. The next maintenance sweep makes it due again.")
        )
        return
    pump = read_pump_view(lease.pump_id, clock=clock)
    params = {
        "pump": pump.pump if pump is not None else lease.pump_id,
        "length": format_duration(max(clock - lease.acquired_at, timedelta(0))),
        "end": format_instant(lease.expires_at, now=clock),
        "left": format_duration(max(lease.expires_at - clock, timedelta(0))),
    }
    if lease.expires_at <= clock:
        text = _(
            "Pump %(pump)s's lease on this job expired %(end)s. The next maintenance sweep ends "
            "the attempt."
        )
        yield Reason("lapsed", text % params)
    elif pump is None or pump.liveness in ENDED_PUMP_STATES:
        text = _(
            "Pump %(pump)s has stopped. The lease on this job expires %(end)s, which ends the "
            "attempt."
        )
        yield Reason("pump_gone", text % params)
    else:
        text = _describe_live_lease(lease, pump.pump, clock)
        yield Reason("running", text % params, blocks=False)
    if lease.cancel_requested:
        text = _("Cancellation requested. The job stops when its code next checks.")
        yield Reason("cancel_requested", f"{text} {hanging_job_advice(job)}", blocks=False)


def _describe_live_lease(lease: Lease, pump: Pump, clock: datetime) -> str:
    """Return what a running pump is doing with a job, as a template."""
    if has_open_transaction(lease.pending_timeout):
        return _(
            "The job has timed out, but its function is still running in pump %(pump)s, inside an "
            "open transaction. That transaction keeps its locks until the function ends or you "
            "restart the worker."
        )
    if lease.pending_timeout:
        return _(
            "The job has timed out, but its function is still running in pump %(pump)s. It keeps "
            "its lease until the function ends, for up to LEASE_DURATION."
        )
    if lease.trial == TrialStage.WAITING:
        return _(
            "The job has been waiting for its turn in pump %(pump)s for %(length)s. After a crash, "
            "a worker runs only a few of the interrupted jobs at a time."
        )
    text = _("Pump %(pump)s has been running this job for %(length)s.")
    # By default, a heartbeat renews a lease after a third of its duration. With less than a third
    # left, at least one renewal is missing.
    if (lease.expires_at - clock).total_seconds() < pump.lease_seconds / 3:
        text += " " + _("The lease has not been renewed lately, and has %(left)s left.")
    return text


def _read_last_outcome(job: Job) -> Outcome | None:
    outcomes = Outcome.objects.using(get_config().database).filter(job_id=job.pk)
    return outcomes.only("kind", "attempt", "error_class").order_by("-id").first()
