"""Runs job functions as a worker does, without a store: on one thread, one attempt at a time."""

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import Context
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Any
from uuid import UUID

import svcs

import backwave_django as backwave
from backwave_django.core.driver.events import AttemptEnded
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.jobs.ids import new_id
from backwave_django.jobs.payload.codec import encode_call
from backwave_django.pumps.attempts.assignment import Assignment
from backwave_django.pumps.attempts.atomic import AtomicRunner
from backwave_django.pumps.attempts.runner import AttemptRunner
from backwave_django.pumps.attempts.scope import AttemptScopes
from backwave_django.pumps.clock import SystemClock
from backwave_django.pumps.integrations.sentry import SentryTracker
from backwave_django.pumps.reporting.attempt_log import AttemptObserver
from backwave_django.pumps.reporting.progress import ProgressBuffer
from backwave_django.pumps.sessions.connections import AttemptConnections
from backwave_django.pumps.sessions.pool import SessionPools
from backwave_django.store import default_store

T0 = datetime(2040, 1, 1, tzinfo=UTC)
RETRY = backwave.Retry(max_attempts=3)


def build_leased_job(job_type: Any, *args: object, **fields: Any) -> LeasedJob:
    """Return a leased job of a job type or job name. ``fields`` override the defaults."""
    job_id = new_id()
    values: dict[str, Any] = {
        "lease_id": new_id(),
        "job_id": job_id,
        "wire_name": job_type if isinstance(job_type, str) else job_type.wire_name,
        "queue": "default",
        "run": 1,
        "spent": 0,
        "payload": encode_call(args, {}),
        "payload_version": 1,
        "tags": "{}",
        "due_at": T0,
        "deadline": None,
        "limit_key": None,
        "unroutable_since": None,
        "schedule": None,
        "scheduled_for": None,
        "workflow": None,
        "trace": None,
        "retry": RETRY.encode(),
        "created_at": T0,
        "own_timeout_seconds": None,
        "priority": 0,
        "expires_at": T0 + timedelta(minutes=1),
    }
    return LeasedJob(**(values | fields))


class AttemptHarness:
    """Runs attempts on the calling thread, as one worker thread of a pump would."""

    def __init__(
        self,
        *,
        registry: svcs.Registry | None = None,
        sessions: SessionPools | None = None,
        middleware: tuple[Any, ...] = (),
        observers: tuple[AttemptObserver, ...] = (),
    ) -> None:
        self.progress = ProgressBuffer()
        self.clock = clock = SystemClock()
        self.attempts = AttemptRunner(
            error_tracker=SentryTracker(),
            clock=clock,
            scopes=AttemptScopes(
                new_container=partial(svcs.Container, registry or svcs.Registry()),
                connections=AttemptConnections(sessions or SessionPools("new_session")),
            ),
            progress=self.progress,
            transactions=AtomicRunner(
                open_store=default_store, clock=clock, max_wait=timedelta(seconds=10)
            ),
            middleware=middleware,
            observers=observers,
        )
        self.attempts.prepare_worker_thread()

    def run(self, job_type: Any, *args: object, **fields: Any) -> AttemptEnded:
        """Run one attempt and return the event it ends with."""
        return self.attempts.run(Assignment(build_leased_job(job_type, *args, **fields)))


def call_on_new_thread(call: Callable[[], Any]) -> Any:
    """Call ``call`` on a new thread with an empty context, and return its result."""
    results: list[Any] = []
    thread = threading.Thread(target=lambda: results.append(Context().run(call)), daemon=True)
    thread.start()
    thread.join(30)
    assert results, "the thread did not answer"
    return results[0]


@contextmanager
def temporary_job_type(function: Callable[..., Any], **options: Any) -> Iterator[Any]:
    """Yield a job type for ``function``, registered under a unique name."""
    yield backwave.job(f"bench.{UUID(int=new_id().int).hex}", **options)(function)
