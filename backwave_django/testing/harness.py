"""Jobs over virtual time, on the test's own database connection.

The harness is a pump without threads. It uses the same driver and store as a real pump, but on the
connection of the test, and runs one job function after the other on the calling thread. So it works
inside ``TestCase``, and a test of a job that is due in two days takes milliseconds.
"""

import warnings
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import ExitStack
from datetime import datetime, timedelta
from functools import partial
from typing import Any, Final, Self
from uuid import UUID

from django.utils import timezone
from msgspec.structs import replace

from backwave_django.conf import get_config
from backwave_django.core.claim.tuning import ClaimTuning
from backwave_django.core.durations import Duration, as_duration
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.lifecycle.states import JobState
from backwave_django.jobs import ports
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.enqueue.enqueue import BoundOptions
from backwave_django.jobs.enqueue.options import NO_OPTIONS
from backwave_django.jobs.enqueue.signatures import Signature
from backwave_django.jobs.handles import JobHandle
from backwave_django.jobs.records import JobRecord
from backwave_django.jobs.runtime.context import is_event_loop_running
from backwave_django.jobs.tasks.adapter import task_to_job_type
from backwave_django.logs import SafeLogger
from backwave_django.monitor.next_due import (
    find_next_due_time,
    find_queues_to_serve,
    list_waiting_jobs,
)
from backwave_django.store.harness_marker import mark_harness_opened
from backwave_django.store.opening import DjangoExecutor, override_clock, with_declarations
from backwave_django.testing.assertions import (
    NamedCall,
    calls_of_expected_job_type,
    expected_call,
    read_calls,
)
from backwave_django.testing.clock import VirtualClock
from backwave_django.testing.commit_hooks import OnCommitEmulator
from backwave_django.testing.inline import InlineAttemptRunner
from backwave_django.testing.inline_pump import AttemptFunction, InlinePump, groups_by_retry_policy
from backwave_django.testing.mistakes import MistakeCollector, warn_if_jobs_are_real
from backwave_django.testing.schedules import HarnessStore

logger = SafeLogger("backwave")

_EARLIER_CALLBACKS_HINT: Final = (
    "does not run on_commit callbacks from before it was opened: open it before the code that "
    "enqueues, or use captureOnCommitCallbacks"
)
_EARLIER_DELAYS_WARNING: Final = (
    "the delays and deadlines of jobs from before the harness was opened do not count from its "
    "now=: open it before the code that enqueues"
)
_SCHEDULE_AHEAD_WARNING: Final = (
    "an earlier harness has run the schedule %r until %s, so it does not run again before then: "
    "to continue from there, pass now=earlier_harness.now"
)
_STILL_DUE_WARNING: Final = (
    "has not run, but it is due: call run_until_idle() first, or use assert_enqueued() if a "
    "limit or a paused queue should hold it back"
)
_ALREADY_RAN_WARNING: Final = (
    "was enqueued, and is no longer waiting only because it has already run: use "
    "assert_never_ran(), or `assert not harness.enqueued(job)` to check only the waiting jobs"
)


class Harness:
    """Runs jobs in a test, over virtual time.

    Use it as ``with Harness() as harness:``, and open only one at a time. Virtual time stands still
    until you call ``advance``, or a job function calls ``ctx.wait``. It begins at ``now``, or at
    the current time. Timeouts do not apply: each job function runs until it returns.

    Inside a ``TestCase``, the harness runs the ``on_commit`` callbacks that are registered while it
    is open: before it looks for jobs, and after each attempt.

    If a job function raises an exception, the harness records the failure, and then raises the
    exception in your test. To test retries and dead letters, set ``raises`` to ``False``.

    With ``run_twice``, each job runs as if its worker had died just before recording its first
    success. Saved steps and chunks are not repeated, an atomic job's writes are rolled back, and
    mail and ``at_most_once`` jobs run once. Both runs count as attempts and against rate limits.

    With ``strict``, a warning of a likely mistake raises ``AssertionError``, once the jobs have run
    or when the harness closes.

    All stored schedules run, unless ``schedules`` lists some by name or job type, or is ``False``.
    They count from the start of the test's first harness, whenever they were stored.
    With ``virtual_now=True``, Django's ``timezone.now()`` returns the virtual time.

    To simulate downtime, open a second harness with a later ``now`` in the same test. It treats the
    scheduled runs in between as missed.

    >>> import backwave_django as backwave
    >>> from backwave_django.testing import Harness
    >>> remind = backwave.job("remind")(lambda: None)
    >>> with Harness() as harness:
    ...     handle = remind.options(delay=86_400).enqueue()
    ...     harness.run_until_idle(), harness.advance(days=1)
    (0, 1)
    """

    def __init__(
        self,
        *,
        now: datetime | None = None,
        raises: bool = True,
        schedules: Iterable[Any] | bool = True,
        virtual_now: bool = False,
        run_twice: bool = False,
        strict: bool = False,
    ) -> None:
        if now is not None and now.tzinfo is None:
            raise ValueError(f"now={now!r}: pass an aware datetime, timezone.make_aware(...)")
        self.raises = raises
        self._virtual_now = virtual_now
        self._has_own_date = now is not None
        self._has_aligned_rows = False
        config = get_config()
        self._using = config.database
        self._clock = VirtualClock(now or timezone.now())
        self._store = HarnessStore(
            DjangoExecutor(self._using),
            with_declarations(config.store_settings),
            # A claim reuses its survey of the due jobs for a while. Here, time stands still and
            # nothing announces new jobs, so it must make a new one each time.
            tuning=ClaimTuning(survey_every=timedelta(0)),
            hints=False,
            fixed_clock=self._clock.now,
        )
        self.schedules = schedules
        self._hooks = OnCommitEmulator()
        self._attempts = InlineAttemptRunner(
            clock=self._clock, store=self._store, hooks=self._hooks
        )
        self.run_twice = run_twice
        self._mistakes = MistakeCollector(is_enabled=strict)
        self._exit_stack: ExitStack | None = None
        self._is_running = False
        self._has_run = False

    def __enter__(self) -> Self:
        with ExitStack() as exits:
            exits.enter_context(override_clock(self._using, self._clock.now))
            if self._virtual_now:
                exits.enter_context(self._clock.patch_timezone_now())
            # Let code that waits for a job advance the virtual time. The inner call installs that
            # hook now, and returns the previous ports, which the callback restores.
            exits.callback(
                ports.swap_ports,
                ports.swap_ports(replace(ports.get_ports(), advance=self._advance_until)),
            )
            exits.enter_context(self._mistakes.listen())
            exits.enter_context(self._store.watch_deletions())
            self._hooks.open()
            exits.callback(self._hooks.close)
            if not is_event_loop_running():  # There, the first run does it, on another thread.
                self._align_stored_rows()
            self._exit_stack = exits.pop_all()
        return self

    def __exit__(self, error_class: object = None, *_: object) -> None:
        exits, self._exit_stack = self._exit_stack, None
        if exits is not None:
            exits.close()
        if error_class is None:
            self._mistakes.raise_if_any()

    @property
    def run_twice(self) -> bool:
        """Whether each job runs again after its first success."""
        return self._attempts.deaths.is_enabled

    @run_twice.setter
    def run_twice(self, value: bool) -> None:
        self._attempts.deaths.is_enabled = value

    @property
    def strict(self) -> bool:
        """Whether warnings of likely mistakes fail the test."""
        return self._mistakes.is_enabled

    @strict.setter
    def strict(self, value: bool) -> None:
        self._mistakes.is_enabled = value

    @property
    def now(self) -> datetime:
        """The virtual time, in UTC."""
        return self._clock.now()

    @property
    def schedules(self) -> Iterable[Any] | bool:
        """The schedules that run, by their names or job types, or ``True`` for all."""
        return True if self._store.chosen is None else self._store.chosen

    @schedules.setter
    def schedules(self, chosen: Iterable[Any] | bool) -> None:
        if isinstance(chosen, str) or not isinstance(chosen, Iterable | bool):
            raise TypeError(f"schedules={chosen!r}: pass a list of names or job types, or False")
        self._store.chosen = (
            None if chosen is True else frozenset(map(_wire_name_ignoring_arguments, chosen or ()))
        )

    def run_until_idle(self) -> int:
        """Run all jobs that are due now, and return the number of attempts.

        This includes jobs that these jobs enqueue, if they are due now too. Raises ``RuntimeError``
        if jobs keep enqueuing each other, and re-raises the first exception from a job function.

        As with ``runpumps --drain``, jobs that only wait for their batches run too. A call of a
        batch function counts as one attempt.
        """
        return self._run_until_idle(ends_batch_waits=True)

    def _run_until_idle(self, *, ends_batch_waits: bool) -> int:
        self._run_commit_callbacks()
        attempt_count = self._run_due_jobs(self._attempts.run, ends_batch_waits=ends_batch_waits)
        if not (attempt_count or self._has_run) and self._hooks.count_pre_harness_callbacks():
            logger.warning("the harness found no job, and %s", _EARLIER_CALLBACKS_HINT)
        self._has_run = True
        errors = self._attempts.take_errors()
        lost_writes = self._attempts.pop_rolled_back_writes_error()
        if errors and self.raises:
            errors[0].add_note("A job raised this. To let jobs fail, use Harness(raises=False).")
            raise errors[0]
        if lost_writes is not None:
            raise lost_writes
        self._mistakes.raise_if_any()
        return attempt_count

    def advance(self, delta: Duration | None = None, **spans: float) -> int:
        """Move time forward, run all jobs that become due, and return the number of attempts.

        Pass a duration, or the keywords of ``timedelta``: ``advance(days=3)``. Jobs run in order,
        each at its due time. Schedules, deadlines, windows, rate limits and expired leases take
        effect at their own times too.
        """
        if not isinstance(delta, timedelta):
            delta = as_duration(delta or 0, option="delta")
        step = timedelta(**spans) + delta
        if step < timedelta(0):
            raise ValueError(f"advance({step}): time only moves forward")
        return self._advance_until(step, lambda: False)

    def _advance_until(self, step: timedelta, should_stop: Callable[[], bool]) -> int:
        target = self.now + step
        attempt_count = self._run_until_idle(ends_batch_waits=False)
        while self.now < target and not should_stop():
            instant = find_next_due_time(
                after=self.now, using=self._using, schedules=self._store.chosen
            )
            erasure = self._store.find_next_erasure_time()
            row_time = self._store.find_next_row_time()
            self._clock.move_to(min(filter(None, (instant, erasure, row_time, target))))
            attempt_count += self._run_until_idle(ends_batch_waits=False)
        return attempt_count

    def enqueued(self, job: Any = None) -> list[JobRecord]:
        """Return the waiting jobs, soonest first. ``job`` selects a job type or a call."""
        self._run_commit_callbacks()
        if job is None:
            return list_waiting_jobs(None, using=self._using)
        if _get_signature_arguments(job) is None:
            records = list_waiting_jobs(_wire_name_ignoring_arguments(job), using=self._using)
            if not records and registry.find(_resolve_wire_name(job)) is None:
                warnings.warn(f"no job type has the name {job!r}", stacklevel=2)
            return records
        expected = _build_expected_call(job, (), {})
        records = list_waiting_jobs(expected.wire_name, using=self._using)
        ids = {handle.id for handle, call in read_calls(records).items() if expected.matches(call)}
        return [record for record in records if record.id in ids]

    def assert_enqueued(self, job: Any, /, *args: Any, **kwargs: Any) -> JobHandle:
        """Assert that a job of this type or task is waiting with these arguments, and return it.

        Arguments that you leave out may have any value. Pass each by position or by name, or pass a
        call such as ``mail.s("ada")``. A model instance stands for its primary key. A failure shows
        the closest matches, without secrets.
        """
        expected = _build_expected_call(job, args, kwargs)
        calls = read_calls(self.enqueued())
        nearest = sorted(calls, key=lambda handle: expected.mismatch_sort_key(calls[handle]))[:5]
        if nearest and expected.matches(calls[nearest[0]]):
            return nearest[0]
        listing = "".join(f"\n  {calls[handle]}" for handle in nearest) or " none"
        error = AssertionError(f"{expected} is not enqueued. Closest waiting jobs:{listing}")
        if not nearest:
            error.add_note("Jobs that have run are no longer waiting, so assert before they run.")
        if self._hooks.count_pre_harness_callbacks():
            error.add_note(f"Note that the harness {_EARLIER_CALLBACKS_HINT}.")
        raise error

    def assert_not_enqueued(self, job: Any = None, /, *args: Any, **kwargs: Any) -> None:
        """Assert that no job is waiting, or none that ``assert_enqueued`` would accept.

        Warns if such a job is not waiting only because the harness has already run it.
        """
        calls = list(read_calls(self.enqueued()).values())
        if job is not None or args or kwargs:
            expected = _build_expected_call(job, args, kwargs)
            waiting, calls = calls, list(filter(expected.matches, calls))
            if not calls:
                _warn_if_only_argument_types_differ(expected, waiting)
            if not calls and any(
                map(expected.matches, self._executed_calls_of_type(expected).values())
            ):
                warnings.warn(f"{expected} {_ALREADY_RAN_WARNING}", stacklevel=2)
        if calls:
            listing = "".join(f"\n  {call}" for call in calls[:5])
            raise AssertionError(f"Expected no such job, but found {len(calls):,}:{listing}")
        if self._hooks.count_pre_harness_callbacks():
            logger.warning("the harness found no job, and %s", _EARLIER_CALLBACKS_HINT)

    def assert_ran(self, job: Any, /, *args: Any, **kwargs: Any) -> JobHandle:
        """Assert that this harness has run such a job, with any result, and return the first one.

        The arguments are those of ``assert_enqueued``.
        """
        expected = _build_expected_call(job, args, kwargs)
        calls = self._executed_calls_of_type(expected)
        nearest = sorted(calls, key=lambda handle: expected.mismatch_sort_key(calls[handle]))[:5]
        if nearest and expected.matches(calls[nearest[0]]):
            return nearest[0]
        listing = "".join(f"\n  {calls[handle]}" for handle in nearest) or " none"
        raise AssertionError(f"{expected} has not run. Closest jobs that have:{listing}")

    def assert_never_ran(self, job: Any, /, *args: Any, **kwargs: Any) -> None:
        """Assert that this harness has run no job that ``assert_ran`` would accept.

        Warns if such a job is due, because the test may have forgotten to run it.
        """
        expected = _build_expected_call(job, args, kwargs)
        runs = self._executed_calls_of_type(expected).values()
        if calls := list(filter(expected.matches, runs)):
            listing = "".join(f"\n  {call}" for call in calls[:5])
            raise AssertionError(f"Expected no such job to run, but {len(calls):,} did:{listing}")
        _warn_if_only_argument_types_differ(expected, runs)
        waiting = (record for record in self.enqueued() if record.state == JobState.SCHEDULED)
        due = read_calls(record for record in waiting if record.due_at <= self.now)
        if any(map(expected.matches, due.values())):
            warnings.warn(f"{expected} {_STILL_DUE_WARNING}", stacklevel=2)

    def _executed_calls_of_type(self, expected: NamedCall) -> dict[JobHandle, NamedCall]:
        self._check_open()
        return calls_of_expected_job_type(self._attempts.attempted_jobs.values(), expected)

    def fail_next(self, job: Any, error: BaseException | type[BaseException] | None = None) -> None:
        """Make the next attempt of ``job``, a job type or job name, fail with ``error``."""
        self._check_open()
        error = error() if isinstance(error, type) else error
        self._attempts.planned_failures[_wire_name_ignoring_arguments(job)].append(
            error or RuntimeError("planned by the test")
        )

    def stop_next(self, job: Any, *, after: int = 1) -> None:
        """Make the next attempt of ``job`` stop at a checkpoint, as it would during a deploy.

        ``after=2`` stops it at its second checkpoint. The job is due again immediately, and
        continues from there. A call of ``ctx.remember`` that stores a result counts as a
        checkpoint. The attempt then ends before the next call.
        """
        self._check_open()
        if after < 1:
            raise ValueError(f"after={after}: must be 1 or more")
        self._attempts.planned_stops[_wire_name_ignoring_arguments(job)].append(after)

    def crash_pump(self) -> int:
        """Simulate a pump that claims all due jobs and dies. Return the number of these jobs.

        To run them again, ``advance`` by more than ``LEASE_DURATION``. The crash does not use up an
        attempt. It comes before the job functions start: for one after them, use ``run_twice``.
        """
        self._run_commit_callbacks()
        return self._run_due_jobs(_simulate_pump_crash, ends_batch_waits=True)

    def _run_commit_callbacks(self) -> None:
        """Run the ``on_commit`` callbacks of the test, which may enqueue jobs."""
        self._check_open()
        if self._is_running:
            return  # A job is calling the harness, and its callbacks run after its attempt.
        # As in Django, the first callback that fails keeps the later ones from running.
        if first_failure := next(self._hooks.run(), None):
            raise first_failure.error

    def _run_due_jobs(self, run: AttemptFunction, *, ends_batch_waits: bool) -> int:
        if self._is_running:
            raise RuntimeError(
                "a job waits for another job, but a harness runs one job at a time; "
                "use options(after=...) or a workflow, or raise backwave.Snooze"
            )
        self._store.check_selected_schedules_exist()
        self._align_stored_rows()
        run_pumps = partial(self._run_pumps, run, ends_batch_waits=ends_batch_waits)
        self._is_running = True
        try:
            self._store.walk_rows()
            attempt_count = run_pumps(attempt_count=0)
            # The jobs may have moved rows into their windows.
            while attempt_count and run is not _simulate_pump_crash and self._store.walk_rows():
                attempt_count = run_pumps(attempt_count=attempt_count)
            # The jobs may have enqueued work for closed owners, or may have held up an erasure. So
            # have the pumps look at those owners again, until that starts no further job.
            while run is not _simulate_pump_crash and self._store.make_visits_due():
                previous_count = attempt_count
                attempt_count = run_pumps(attempt_count=attempt_count)
                if attempt_count == previous_count:
                    break
            return attempt_count
        finally:
            self._is_running = False

    def _run_pumps(
        self, run: AttemptFunction, *, attempt_count: int, ends_batch_waits: bool
    ) -> int:
        """Run each group's pump until it is idle. Return ``attempt_count`` plus their attempts."""
        while True:
            previous_count = attempt_count
            groups = groups_by_retry_policy(find_queues_to_serve(using=self._using))
            for group in groups:
                attempt_count = InlinePump(
                    store=self._store,
                    clock=self._clock,
                    group=group,
                    attempts=attempt_count,
                    run=run,
                    progress=self._attempts.progress,
                    ends_batch_waits=ends_batch_waits,
                ).run()
            # A job of one group may have enqueued a job for another, so go round again until
            # nothing runs. That is needless with only one group, or if the pumps only crash.
            if attempt_count == previous_count or len(groups) == 1 or run is _simulate_pump_crash:
                return attempt_count

    def _align_stored_rows(self) -> None:
        """Move the schedules and jobs that were stored earlier to the virtual start time, once."""
        if self._has_aligned_rows:
            return
        warn_if_jobs_are_real(self._store)
        self._mistakes.raise_if_any()
        self._has_aligned_rows = True
        # A further harness continues where the first has stopped, as a pump does after downtime.
        is_first = mark_harness_opened(self._store)
        self._store.restart_schedules(only_later=not is_first)
        self._store.backdate_jobs()
        if is_first and self._has_own_date and self._store.has_delayed_jobs():
            logger.warning(_EARLIER_DELAYS_WARNING)
        if not is_first and (ahead := self._store.find_schedule_run_ahead()):
            logger.warning(_SCHEDULE_AHEAD_WARNING, ahead.name, ahead.cursor)

    def _check_open(self) -> None:
        if self._exit_stack is None:
            raise RuntimeError("the harness is not open: use `with Harness() as harness:`")


def _simulate_pump_crash(_job: LeasedJob, _pump_id: UUID) -> None:
    """Run no job and return ``None``, to simulate a pump that dies after its claim."""


def _get_signature_arguments(job: Any) -> tuple[Sequence[Any], Mapping[str, Any]] | None:
    """Return the arguments of a call such as ``mail.s("ada")``, or ``None`` for a job type."""
    if isinstance(job, dict) and hasattr(job, "apply_async"):  # a Celery signature
        return job["args"], job["kwargs"]
    return (job.args, job.kwargs) if isinstance(job, Signature) else None


def _warn_if_only_argument_types_differ(expected: NamedCall, calls: Iterable[NamedCall]) -> None:
    """Warn if a negative assertion holds only because its arguments have other types."""
    if similar := next(filter(expected.matches_ignoring_types, calls), None):
        text = f"{expected} differs from {similar} only in the types of its arguments"
        warnings.warn(text, stacklevel=3)


def _build_expected_call(job: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> NamedCall:
    """Return the call that an assertion describes.

    Warns of options, which it does not compare.
    """
    caller = job.caller if isinstance(job, Signature) else job
    if isinstance(caller, BoundOptions) and caller._options != NO_OPTIONS:  # noqa: SLF001 - not public
        text = "the harness does not compare options: check the `record` of the job's handle"
        warnings.warn(text, stacklevel=3)
    signature_args, signature_kwargs = _get_signature_arguments(job) or ((), {})
    return expected_call(
        _resolve_wire_name(job), (*signature_args, *args), {**signature_kwargs, **kwargs}
    )


def _wire_name_ignoring_arguments(job: Any) -> str:
    """Return the job name for a method that takes a whole job type.

    Warns of ignored arguments.
    """
    if any(_get_signature_arguments(job) or ()):
        text = (
            f"this applies to all jobs of {_resolve_wire_name(job)}: "
            "pass the job type without arguments"
        )
        warnings.warn(text, stacklevel=3)
    return _resolve_wire_name(job)


def _resolve_wire_name(job: Any) -> str:
    """Return the job name of a job type, task or call.

    A job name is returned as it is.
    """
    if hasattr(job, "apply_async"):  # a Celery task
        job = registry.get(job.name)
    return job if isinstance(job, str) else str(task_to_job_type(job).wire_name)
