"""Serves Celery's remote control commands from the tables.

The pumps of one host count as one worker.
"""

from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import suppress
from datetime import datetime, timedelta
from functools import partial
from signal import Signals
from typing import Any, Final
from uuid import UUID

from celery import platforms, states
from celery.backends.base import DisabledBackend
from django.db import DatabaseError
from kombu.utils.functional import maybe_list

from backwave_django import operations
from backwave_django.celery_broker.apps import backwave_queue_name, primary_celery_app
from backwave_django.celery_broker.broadcasts import is_addressed_to
from backwave_django.celery_broker.connections import call_outside_transaction, is_table_missing
from backwave_django.celery_broker.messages import (
    ANY_REVOCATION_KEY,
    Message,
    revocation_key,
    stamp_revocation_keys,
    termination_signal_key,
)
from backwave_django.celery_broker.worker import get_prefork_settings
from backwave_django.core.actions import Actor
from backwave_django.core.celery_names import CELERY_JOB_PREFIX
from backwave_django.core.errors import InvalidOption, UndecodablePayload, UsageError
from backwave_django.core.lifecycle.states import JobState
from backwave_django.core.strings import shorten_with_hash
from backwave_django.jobs import ports
from backwave_django.jobs.ids import new_id
from backwave_django.jobs.runtime.carried import switch_to_public_schema
from backwave_django.monitor.pumps import ENDED_PUMP_STATES, PumpView, read_pump_views
from backwave_django.store import celery_results as tables

_ACTOR: Final = Actor(name="celery", source="code")
#: A pool that replaces its processes still answers for this long after the last one has ended.
_PROCESS_REPLACEMENT_GRACE: Final = timedelta(seconds=3)


def run_control_command(command: dict[str, Any]) -> list[dict[str, Any]]:
    """Run a Celery control command, and return each worker's reply.

    Raises ``UsageError``.
    """
    method = command["method"]
    if method in _CONTROL_HANDLERS:
        reply = {"ok": _CONTROL_HANDLERS[method](**command["arguments"])}
        if "reply_to" not in command:
            return []
        return [{name: reply} for name in _pumps_by_worker_name(command)]
    if method not in _INSPECT_HANDLERS:
        raise UsageError(
            f"backwave:// does not support the remote control command {method!r}: use the admin, "
            f"or one of {', '.join([*_CONTROL_HANDLERS, *_INSPECT_HANDLERS])}"
        )
    inspect = _INSPECT_HANDLERS[method]
    arguments = command["arguments"]
    if method == "active" and arguments.get("safe"):
        inspect = partial(_inspect_active, is_safe=True)
    elif method == "query_task":
        inspect = partial(_inspect_query_task, ids=maybe_list(arguments.get("ids")) or ())
    return [{name: inspect(pumps)} for name, pumps in _pumps_by_worker_name(command).items()]


def purge(queue: str) -> int:
    """Cancel the tasks that are waiting in one of Celery's queues, and return their number."""
    jobs = tables.list_scheduled_job_ids(
        CELERY_JOB_PREFIX, backwave_queue_name(primary_celery_app(), queue)
    )
    for job_id in jobs:
        _cancel_job(job_id)
    return len(jobs)


def count_due_tasks(queue: str) -> int:
    """Return how many tasks are due in a queue.

    As on Redis, delayed tasks do not count.
    """
    try:
        return tables.count_due_jobs(
            CELERY_JOB_PREFIX,
            backwave_queue_name(primary_celery_app(), queue),
            now=ports.get_ports().now(),
        )
    except DatabaseError:
        # A project's own check may ask before the first migrate.
        if is_table_missing("backwave_job"):
            return 0
        raise


def _cancel_job(job_id: UUID) -> None:
    with switch_to_public_schema():  # The jobs of Celery's messages carry no tenant.
        operations.cancel([job_id], actor=_ACTOR, now=ports.get_ports().now())


def _parse_signal_number(signal: str | int | None) -> int:
    try:
        return int(Signals(platforms.signals.signum(signal or "TERM")))
    except (AttributeError, TypeError, ValueError) as error:
        raise InvalidOption("signal", signal, 'must be a signal, such as "SIGTERM"') from error


def _terminate_job(job_id: UUID, signal: int) -> None:
    """Cancel a running job, and store the ``signal`` that its Celery task is to receive."""
    # The new ID makes each request distinct, so that a repeated signal is sent again.
    value = f"{signal} {new_id()}".encode()
    tables.write_value(
        termination_signal_key(job_id), value, is_final=False, keep_for=timedelta(hours=1)
    )
    _cancel_job(job_id)


def _pumps_by_worker_name(command: dict[str, Any]) -> dict[str, list[PumpView]]:
    """Return the running pumps that a Celery control command addresses.

    They are grouped by worker name: ``celery@host``.
    """
    workers: dict[str, list[PumpView]] = {}
    now = ports.get_ports().now()
    pool = get_prefork_settings(primary_celery_app())
    views = read_pump_views(clock=now)
    for view in views:
        if view.liveness not in ENDED_PUMP_STATES:
            workers.setdefault(f"celery@{view.pump.hostname}", []).append(view)
    # A pool that replaces its processes may have none for a moment. A pump that has just stopped
    # then answers for its host.
    if pool and (pool.max_jobs or pool.max_memory):
        for view in views:
            if view.pump.stopped_at and now - view.pump.stopped_at < _PROCESS_REPLACEMENT_GRACE:
                workers.setdefault(f"celery@{view.pump.hostname}", [view])
    return {name: views for name, views in workers.items() if is_addressed_to(name, command)}


def _revoke_task_ids(
    *, task_id: Any, terminate: bool = False, signal: Any = None, **_: object
) -> str:
    """Cancel the jobs of these Celery task IDs.

    A running job is left alone, unless ``terminate`` is set. Three kinds of marker are written:

    - ``ANY_REVOCATION_KEY`` says that some ID was revoked. Without it, workers skip most lookups.
    - The marker of each ID stops a job with that ID that arrives later, but only one such job.
    - The ``is_past`` marker of each ID makes a worker warn if a further job runs with that ID.
    """
    backend = primary_celery_app().backend
    task_ids = maybe_list(task_id) or []
    signal = _parse_signal_number(signal)
    write_marker = partial(tables.write_value, is_final=False, keep_for=tables.MARKER_RETENTION)
    # All revocations share this row, so no transaction of the caller may keep it locked.
    call_outside_transaction(partial(write_marker, ANY_REVOCATION_KEY, b""))
    for revoked_id in task_ids:
        tables.try_create_marker(revocation_key(revoked_id))
        tables.try_create_marker(revocation_key(revoked_id, is_past=True))
        jobs = tables.list_unfinished_jobs(CELERY_JOB_PREFIX, shorten_with_hash(revoked_id))
        for job_id, state in jobs:
            if state != JobState.LEASED:
                _cancel_job(job_id)
            elif terminate:
                _terminate_job(job_id, signal)
        # Show the task as revoked in Celery's results, unless it is running or has a result.
        is_waiting = all(state != JobState.LEASED for _job_id, state in jobs)
        has_results = not isinstance(backend, DisabledBackend)
        if (
            is_waiting
            and has_results
            and backend.get_state(revoked_id) in {states.PENDING, states.RETRY}
        ):
            backend.mark_as_revoked(revoked_id, reason="revoked")
    return f"tasks {set(task_ids)} flagged as revoked"


def _revoke_by_stamped_headers(
    *, headers: Any, terminate: bool = False, signal: Any = None, **_: object
) -> str:
    """Revoke the tasks that have any of these stamps, by writing a marker for each stamp.

    Waiting jobs are not cancelled here, because a worker looks for the markers before it runs a
    task. Running tasks are stopped only with ``terminate``.
    """
    if isinstance(headers, list):
        headers = dict(pair.split("=", 1) for pair in headers)
    markers = set(stamp_revocation_keys(headers))
    signal = _parse_signal_number(signal)
    for marker in markers:
        tables.try_create_marker(marker)
    if not terminate:
        return f"headers {headers} flagged as revoked, but not terminated"
    for job_id, message, _pump_id, _began_at in _iter_running_tasks():
        if not markers.isdisjoint(message.revocation_keys_for_stamps()):
            _terminate_job(job_id, signal)
    return f"headers {headers} revoked"


def _iter_running_tasks() -> Iterator[tuple[UUID, Message, UUID, datetime]]:
    for job_id, wire_name, payload, pump_id, began_at in tables.list_running_jobs(
        CELERY_JOB_PREFIX
    ):
        with suppress(UndecodablePayload):
            message = Message.from_payload(payload)
            message.headers.setdefault("id", str(job_id))
            message.headers.setdefault("task", wire_name.removeprefix(CELERY_JOB_PREFIX))
            yield job_id, message, pump_id, began_at


def _inspect_active(pumps: list[PumpView], *, is_safe: bool = False) -> list[dict[str, Any]]:
    """Return the tasks that ``pumps`` are running, in the format of Celery's ``inspect active``.

    Arguments are decoded only from JSON, and only without ``is_safe``, which is Celery's ``safe``
    option. Otherwise the reply has their ``repr`` from the message's headers.
    """
    by_id = {view.pump.pk: view.pump for view in pumps}
    tasks = []
    for _job_id, message, pump_id, began_at in _iter_running_tasks():
        if pump_id in by_id:
            headers = message.headers
            args = headers.get("argsrepr")
            kwargs = headers.get("kwargsrepr")
            if message.content_type == "application/json" and not is_safe:
                args, kwargs, _embed = message.to_kombu_message(["json"]).payload
            delivery = {"priority": message.properties.get("priority"), "redelivered": False}
            tasks.append(
                {"id": headers["id"], "name": headers["task"], "type": headers["task"]}
                | {
                    "args": args,
                    "kwargs": kwargs,
                    "delivery_info": delivery | message.delivery_info,
                }
                | {"time_start": began_at.timestamp(), "worker_pid": by_id[pump_id].pid}
                | {"hostname": f"celery@{by_id[pump_id].hostname}", "acknowledged": True}
            )
    return tasks


def _inspect_query_task(pumps: list[PumpView], *, ids: Collection[str] = ()) -> dict[str, Any]:
    return {task["id"]: ["active", task] for task in _inspect_active(pumps) if task["id"] in ids}


def _inspect_active_queues(pumps: list[PumpView]) -> list[dict[str, Any]]:
    default = primary_celery_app().conf.task_default_queue
    queues = {default if name == "default" else name for view in pumps for name in view.pump.queues}
    declared = primary_celery_app().amqp.queues
    active_queues = (declared.get(name) or declared.new_missing(name) for name in sorted(queues))
    return [queue.as_dict(recurse=True) for queue in active_queues]


def _inspect_registered(pumps: list[PumpView]) -> list[str]:
    """Return the names of the Celery tasks that ``pumps`` can run, except Celery's own tasks."""
    names = {
        name
        for item in pumps
        for name in item.pump.wire_names
        if name.startswith(CELERY_JOB_PREFIX)
    }
    return sorted(
        item[len(CELERY_JOB_PREFIX) :]
        for item in names
        if not item.startswith(f"{CELERY_JOB_PREFIX}celery.")
    )


def _inspect_stats(pumps: list[PumpView]) -> dict[str, Any]:
    oldest = min((view.pump for view in pumps), key=lambda pump: pump.started_at)
    return {
        "pid": oldest.pid,
        "uptime": round((ports.get_ports().now() - oldest.started_at).total_seconds()),
        "prefetch_count": 0,
        "pool": {
            "max-concurrency": sum(view.pump.pool_size for view in pumps),
            "processes": sorted({view.pump.pid for view in pumps}),
        },
    }


_CONTROL_HANDLERS: Final[Mapping[str, Callable[..., str]]] = {
    "revoke": _revoke_task_ids,
    "revoke_by_stamped_headers": _revoke_by_stamped_headers,
}
_INSPECT_HANDLERS: Final[Mapping[str, Callable[[list[PumpView]], object]]] = {
    "ping": lambda _pumps: {"ok": "pong"},
    "active": _inspect_active,
    "active_queues": _inspect_active_queues,
    "query_task": _inspect_query_task,
    "registered": _inspect_registered,
    "reserved": lambda _pumps: [],  # Jobs wait in the database until a slot is free.
    "stats": _inspect_stats,
}
