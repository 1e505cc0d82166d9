"""The context of a job function that is called directly, like any function."""

from collections.abc import Iterator
from contextlib import contextmanager

lazy import svcs

from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.jobs.ids import get_id_timestamp, new_id
from backwave_django.jobs.runtime import checkpoints, services
from backwave_django.jobs.runtime.cancellation import AttemptSignals
from backwave_django.jobs.runtime.context import JobContext, current, get_throttle
from backwave_django.jobs.tags import NO_TAGS


@contextmanager
def direct_call_context(wire_name: str, *, queue: str) -> Iterator[JobContext]:
    """Yield a ``JobContext`` for a direct call of a job function, and close its services after.

    Inside another job, a stop request to that job also reaches this call, and the call spends
    from that job's limits, and waits for them.
    """
    containers: list[svcs.Container] = []

    def open_services() -> svcs.Container:
        containers.append(services.new_container())
        return containers[0]

    outer_context = current()
    signals = AttemptSignals() if outer_context is None else outer_context.signals
    try:
        yield JobContext(
            _make_unstored_job(wire_name, queue=queue),
            max_attempts=1,
            signals=signals,
            services=open_services,
            progress=lambda _done, _total, _message, _data: None,
            stored=False,
            outer=outer_context,
            spend=None if outer_context is None else outer_context.spend,
            throttle=lambda: None if outer_context is None else get_throttle(outer_context),
            checkpoints=lambda: checkpoints.AttemptCheckpoints(
                checkpoints.NullCheckpointStore(), signals, wire_name=wire_name
            ),
        )
    finally:
        for container in containers:
            container.close()


def _make_unstored_job(wire_name: str, *, queue: str) -> LeasedJob:
    job_id = new_id()
    now = get_id_timestamp(job_id)
    return LeasedJob(
        lease_id=new_id(),
        job_id=job_id,
        wire_name=wire_name,
        queue=queue,
        run=1,
        spent=0,
        payload="{}",
        payload_version=1,
        tags=NO_TAGS,
        due_at=now,
        deadline=None,
        limit_key=None,
        unroutable_since=None,
        schedule=None,
        scheduled_for=None,
        workflow=None,
        trace=None,
        retry="",
        created_at=now,
        own_timeout_seconds=None,
        expires_at=now,
        priority=0,
    )
