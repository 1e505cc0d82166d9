"""Trial requeues: requeue a few jobs first, and the rest only if these succeed.

The rest is requeued by an ordinary job whose parents are the first jobs. So a trial outlasts
restarts, ends when a parent does not succeed, and can be cancelled. That job has the IDs and not
the conditions, because it must not touch a job that the user did not choose or may not see.
"""

from collections.abc import Mapping, Sequence
from dataclasses import asdict, replace
from datetime import datetime
from typing import Any, Final
from uuid import UUID

from backwave_django import monitor
from backwave_django.conf import get_config
from backwave_django.core.actions import ActionAnswer, Actor
from backwave_django.core.lifecycle.workflows import REQUEUE_REST_JOB_TYPE
from backwave_django.jobs.declare.job_type import JobType
from backwave_django.jobs.declare.options import build_declaration
from backwave_django.jobs.enqueue.owners import NOBODY
from backwave_django.jobs.runtime.context import current
from backwave_django.operations.arguments import put_lines_in_order, run_in_write_transaction
from backwave_django.operations.bulk import on_jobs, redact_conditions, tally
from backwave_django.operations.requeues import (
    find_dismissed,
    find_outdated,
    find_repeats,
    find_stopped_steps,
)
lazy from backwave_django.operations.closed_owners import find_jobs_of_closed_owners

#: The job that requeues the rest stores ``repeat_succeeded`` in this tag, not among its options,
#: because pumps of earlier releases would refuse an option that they do not know.
_REPEAT_SUCCEEDED_TAG: Final = "backwave.repeat_succeeded"


def _requeue_remaining_jobs(
    ids: list[str], *, as_of: str, actor: dict[str, Any], options: dict[str, Any]
) -> dict[str, int]:
    """Finish a trial by requeuing the jobs ``ids``, and count the results.

    Jobs that have been requeued since ``as_of`` are skipped.
    """
    remaining_ids = monitor.filter_jobs_ended_by(
        [UUID(job_id) for job_id in ids], datetime.fromisoformat(as_of)
    )
    now = monitor.database_clock()
    ctx = current()
    options |= {"repeat_succeeded": ctx is not None and _REPEAT_SUCCEEDED_TAG in ctx.tags}
    answers = on_jobs(
        "requeue", put_lines_in_order(remaining_ids), actor=Actor(**actor), now=now, **options
    )
    return {result.value: count for result, count in tally(answers).items()}


REQUEUE_REMAINING_JOB_TYPE: Final[JobType[..., Any]] = JobType(
    _requeue_remaining_jobs, build_declaration(REQUEUE_REST_JOB_TYPE)
)


def start_trial_requeue(
    job_ids: Sequence[UUID],
    *,
    chosen: Mapping[str, str],
    from_beginning: bool = False,
    repeat_succeeded: bool = False,
    actor: Actor,
    now: datetime,
    **flags: bool,
) -> tuple[tuple[ActionAnswer, ...], int]:
    """Start a trial: requeue a few of up to 10,000 jobs now, and the rest if these succeed.

    Return the results for the first jobs, and the number of jobs that follow. The first jobs have
    the most common error message. No job follows if none of them could be requeued. ``flags`` are
    further options of ``on_jobs``, such as ``with_parts``.
    """
    # Jobs that will be skipped get their result now, and do not count towards the trial size.
    repeats = set() if repeat_succeeded else find_repeats(job_ids)
    left_out = repeats | find_outdated(job_ids) | find_stopped_steps(job_ids).keys()
    left_out |= find_jobs_of_closed_owners(job_ids).keys() | find_dismissed(job_ids)
    candidates = monitor.sort_by_error_frequency(
        [job_id for job_id in job_ids if job_id not in left_out]
    )
    candidates = list(put_lines_in_order(candidates))
    trial_ids = [*candidates[: monitor.TRIAL_REQUEUE_SIZE], *left_out]
    remaining_ids = candidates[monitor.TRIAL_REQUEUE_SIZE :]
    options: dict[str, Any] = {
        "chosen": redact_conditions(chosen, action="requeue"),
        "from_beginning": from_beginning,
        **{name: True for name, is_set in flags.items() if is_set},
    }

    def requeue_first_jobs() -> tuple[tuple[ActionAnswer, ...], int]:
        trial_options: dict[str, Any] = options | {"repeat_succeeded": repeat_succeeded}
        answers = tuple(on_jobs("requeue", trial_ids, actor=actor, now=now, **trial_options))
        requeued_ids = [answer.job_id for answer in answers if answer.result.changed]
        if not (requeued_ids and remaining_ids):
            return answers, 0
        # Use the queue of a first job: if that job succeeds, some pump must be serving its queue.
        parent = monitor.read_record(requeued_ids[0], using=get_config().database)
        assert parent is not None, "this transaction has locked the job"
        tags = {_REPEAT_SUCCEEDED_TAG: True} if repeat_succeeded else {}
        REQUEUE_REMAINING_JOB_TYPE.options(
            queue=parent.queue, after=requeued_ids, tags=tags, owner=NOBODY
        ).enqueue(
            [job_id.hex for job_id in remaining_ids],
            as_of=now.isoformat(),
            actor=asdict(replace(actor, source="trial")),
            options=options,
        )
        return answers, len(remaining_ids)

    return run_in_write_transaction(requeue_first_jobs)
