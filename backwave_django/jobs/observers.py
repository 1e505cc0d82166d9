"""``@backwave.on_outcome``: job types that run because other jobs ended."""

# Django's ``Task`` is generic only for type checkers.
from __future__ import annotations

import json
import threading
from collections.abc import Callable, Sequence
from fnmatch import fnmatchcase
from typing import Any, Final, Protocol, overload

from msgspec import Struct
from msgspec.structs import replace
lazy from django.tasks.base import Task

from backwave_django.core.errors import InvalidDeclaration, InvalidOption, WrongArguments
from backwave_django.core.lifecycle.job import NewJob
from backwave_django.core.lifecycle.observers import EndedJob, OutcomeEvent
from backwave_django.core.lifecycle.owners import Exemption
from backwave_django.core.lifecycle.states import TERMINAL_JOB_STATES, JobState
from backwave_django.core.lifecycle.workflows import REQUEUE_REST_JOB_TYPE
from backwave_django.core.schedules.schedule import WALK_PREFIX
from backwave_django.core.strings import dict_or_empty, make_storable
from backwave_django.jobs.declare.decorators import job
from backwave_django.jobs.declare.job_type import JobType, is_redeclared_by_reload
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.tags import OBSERVED_JOB_TAG, RERUN_OF_TAG
from backwave_django.jobs.tasks.adapter import task_to_job_type
from backwave_django.jobs.validators import is_task
lazy from backwave_django.jobs.observer_chains import build_count_tag, has_caused

type Observed = str | JobType[..., Any] | Task[..., Any]


_MAX_MESSAGE_CHARS: Final = 1_000


class DeclaredObserver(Struct, frozen=True):
    """One ``@on_outcome`` declaration.

    It has the states and job names to observe, and the job type to run.
    """

    states: frozenset[JobState]
    patterns: tuple[str, ...]
    job_type: JobType[..., Any]
    #: Returns whether to enqueue a job for an event that matches. The default accepts every event.
    should_enqueue: Callable[[OutcomeEvent], bool] = bool
    #: Whether to be told of the jobs that the observer has led to. ``None`` if nobody has said.
    chain: bool | None = None

    def ignores(self, event: OutcomeEvent, *, is_owner_closed: bool) -> bool:
        """Return whether the observer gets no job for an event, to avoid an endless loop.

        This only concerns jobs that the observer has itself enqueued, even indirectly. It is told
        of those only if ``jobs=`` names their type exactly, and ``chain`` is not false.
        """
        if not has_caused(self.job_type, event):
            return False
        # The job was cancelled because its owner is closed. The next job that the observer enqueues
        # would be cancelled too, which would call the observer again.
        if is_owner_closed:
            return True
        names_type = not _list_names(event.wire_name).isdisjoint(self.patterns)
        return self.chain is False or not names_type


class ObserverRegistry:
    """Every observer that this process's code declares. Safe to use from any thread.

    Implements ``core.lifecycle.observers.Observers``.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._declared: tuple[DeclaredObserver, ...] = ()
        self._states: frozenset[JobState] = frozenset()
        self._matching: dict[tuple[str, JobState], tuple[DeclaredObserver, ...]] = {}

    def add(self, declared: DeclaredObserver) -> None:
        """Register an observer.

        If its module was reloaded, it replaces its earlier version.
        """
        with self._lock:
            other_observers = [
                old
                for old in self._declared
                if not is_redeclared_by_reload(declared.job_type, old.job_type)
            ]
            self._declared = (*other_observers, declared)
            self._states = frozenset(
                state for observer in self._declared for state in observer.states
            )
            self._matching = {}

    @property
    def states(self) -> frozenset[JobState]:
        """The terminal states that have at least one observer."""
        return self._states

    def jobs(self, ended: EndedJob) -> tuple[NewJob, ...]:
        """Return a new job for each observer of the job that has ``ended``.

        The jobs of observers are not observed. If an observer has not said whether it wants to be
        told of a job that it has caused, its job is enqueued, and ``observer_chains`` refuses it.
        """
        observers = self._cached_matching_observers(ended.wire_name, ended.state)
        if not observers:
            return ()
        tags = dict_or_empty(json.loads(ended.tags))
        if OBSERVED_JOB_TAG in tags:
            return ()
        event = _build_outcome_event(ended, tags)
        was_stopped_by_closing = ended.is_owner_closed and ended.state is JobState.CANCELLED
        interested = [
            observer
            for observer in observers
            if observer.should_enqueue(event)
            and not observer.ignores(event, is_owner_closed=was_stopped_by_closing)
        ]
        # A job type that has several matching declarations still gets only one job.
        by_type = {observer.job_type: observer for observer in interested}
        return tuple(_build_job(observer, ended, event) for observer in by_type.values())

    def allows_chain(self, job_type: JobType[..., Any], event: OutcomeEvent) -> bool:
        """Return whether an observer has ``chain=True`` for an event."""
        matching = self._cached_matching_observers(event.wire_name, event.state)
        return any(each.job_type is job_type and each.chain for each in matching)

    def _cached_matching_observers(
        self, wire_name: str, state: JobState
    ) -> tuple[DeclaredObserver, ...]:
        key = wire_name, state
        matching = self._matching.get(key)
        if matching is None:
            matching = self._matching[key] = self._find_matching_observers(wire_name, state)
        return matching

    def _find_matching_observers(
        self, wire_name: str, state: JobState
    ) -> tuple[DeclaredObserver, ...]:
        """Return the observers of jobs of this type that end in ``state``."""
        job_type = registry.find(wire_name)
        names = {wire_name} if job_type is None else {wire_name, job_type.wire_name}
        aliases = () if job_type is None else job_type.aliases
        declared = self._declared
        # Nobody observes Backwave's own jobs for requeues and walks, or the job of an observer.
        is_own = wire_name == REQUEUE_REST_JOB_TYPE or wire_name.startswith(WALK_PREFIX)
        if is_own or any(observer.job_type is job_type for observer in declared):
            return ()
        return tuple(
            observer
            for observer in declared
            if state in observer.states
            and any(
                pattern in aliases or fnmatchcase(name, pattern)
                for name in names
                for pattern in observer.patterns
            )
        )


observers: Final = ObserverRegistry()


class ObserverDecorator(Protocol):
    """The decorator that ``@backwave.on_outcome(...)`` returns.

    It takes a job type or a function.
    """

    @overload
    def __call__[**P, R](self, observer: JobType[P, R], /) -> JobType[P, R]: ...
    @overload
    def __call__[**P, R](self, observer: Task[P, R], /) -> Task[P, R]: ...
    @overload
    def __call__[**P, R](self, observer: Callable[P, R], /) -> JobType[P, R]: ...


def on_outcome(
    *states: JobState | str,
    jobs: Observed | Sequence[Observed] = "*",
    chain: bool | None = None,
) -> ObserverDecorator:
    """Declare a callback: a job that runs whenever another job finishes in one of ``states``.

    ``jobs`` selects the jobs to observe: pass job types, tasks, or job names with ``*`` as a
    wildcard. The function gets one argument, an ``OutcomeEvent``.

    The job is enqueued exactly once for each outcome, in the transaction that records it. Jobs that
    observe others are not observed themselves. Put this decorator above ``@backwave.job`` or
    ``@task``.

    If the observer enqueues a job of a type that ``jobs`` names, even indirectly, pass
    ``chain=True`` to be told of that job too, or ``chain=False`` to ignore it. Otherwise the
    observer's job for it is dead-lettered, as it also is once 25 jobs of a chain in a row have not
    succeeded. An observer's own jobs that match only a pattern are always ignored.

    The observer's job inherits the observed job's tags, and has that job's ID in its
    ``backwave.observes`` tag. A requeued job is observed again when it finishes. If a job's process
    died, the event's ``error_class`` is ``backwave_django.JobLost``.

    Raises ``InvalidOption`` or ``InvalidDeclaration``.

    >>> @backwave.on_outcome("dead_lettered", jobs="divide")
    ... @backwave.job("report")
    ... def report(event):
    ...     print(event.message)
    >>> handle = divide.enqueue(1, 0).wait(5)
    division by zero
    """
    observed_states = _parse_terminal_states(states)
    patterns = _parse_job_patterns(jobs)
    _validate_chain(chain, patterns)

    def declare(observer: Any) -> Any:
        job_or_function = task_to_job_type(observer)
        job_type = job_or_function if isinstance(job_or_function, JobType) else job(job_or_function)
        _validate_observer(job_type)
        observers.add(DeclaredObserver(observed_states, patterns, job_type, chain=chain))
        return observer if is_task(observer) else job_type

    return declare


def _parse_terminal_states(states: Sequence[object]) -> frozenset[JobState]:
    choices = ", ".join(repr(state.value) for state in JobState if state in TERMINAL_JOB_STATES)
    if not states:
        raise InvalidOption("states", states, f"must name at least one of {choices}")
    for state in states:
        if state not in TERMINAL_JOB_STATES:
            raise InvalidOption("state", state, f"must be one of {choices}")
    return frozenset(JobState(str(state)) for state in states)


def _parse_job_patterns(jobs: object) -> tuple[str, ...]:
    job_list = [jobs] if isinstance(jobs, str | JobType) or is_task(jobs) else jobs
    if isinstance(job_list, Sequence) and job_list:
        jobs_or_names = map(task_to_job_type, job_list)
        patterns = tuple(
            item.wire_name if isinstance(item, JobType) else item for item in jobs_or_names
        )
        if all(isinstance(item, str) and item for item in patterns):
            return patterns
    raise InvalidOption(
        "jobs", jobs, 'must be job names or job types, such as ["orders.*", charge]'
    )


def _validate_chain(chain: object, patterns: Sequence[str]) -> None:
    if chain is not None and type(chain) is not bool:
        raise InvalidOption("chain", chain, "must be True or False")
    if chain and all(set(pattern) & set("*?[") for pattern in patterns):
        raise InvalidOption("chain", chain, "needs jobs= to name a job type, not only a pattern")


def _validate_observer(job_type: JobType[..., Any]) -> None:
    job_type._refuse_batches("an observer")  # noqa: SLF001 - not for users
    try:
        job_type.parameters.bind(job_type.label, (None,), {})
    except WrongArguments as error:
        raise InvalidDeclaration(
            f"{job_type.label} observes outcomes, so it takes one argument, the event: {error}"
        ) from None
    if any(limit.by for limit in job_type.limits):
        raise InvalidDeclaration(
            f"{job_type.label} observes outcomes, so its limit needs one key, without by="
        )
    if job_type.share is not None:
        # A pump would compute it while it records outcomes, and an error there would halt the pump.
        raise InvalidDeclaration(
            f"{job_type.label} observes outcomes, so its jobs cannot have a share: remove share="
        )
    if job_type.unique is not None:
        raise InvalidDeclaration(
            f"{job_type.label} observes outcomes, so it gets one job per outcome: remove unique="
        )
    if job_type.tags_function is not None:
        raise InvalidDeclaration(
            f"{job_type.label} observes outcomes, so its jobs take their tags from the job that "
            "has ended: pass a dict as tags=, or remove it"
        )
    if job_type.secret:
        raise InvalidDeclaration(f"{job_type.label} observes outcomes: remove secret=")
    if callable(job_type.owner):
        raise InvalidDeclaration(
            f"{job_type.label} observes outcomes, so its jobs take their owner from the job that "
            "finished: remove owner=, or pass backwave.NOBODY"
        )
    if job_type.about is not None:
        raise InvalidDeclaration(
            f"{job_type.label} observes outcomes, so its jobs take about from the job that "
            "finished: remove about="
        )


def _list_names(wire_name: str) -> set[str]:
    """Return the current and the former names of a job type."""
    job_type = registry.find(wire_name)
    return {wire_name} if job_type is None else {job_type.wire_name, *job_type.aliases}


def _build_job(observer: DeclaredObserver, ended: EndedJob, event: OutcomeEvent) -> NewJob:
    """Return the observer's job, which inherits the ended job's tags, subject, trace and owner."""
    job_type = observer.job_type
    tags = {name: value for name, value in event.tags.items() if name != RERUN_OF_TAG}
    tags[OBSERVED_JOB_TAG] = str(ended.job_id)
    if observer.chain:
        tags |= build_count_tag(job_type, event)
    job = job_type.options().new_job((event,), {}, include_carried_values=False)
    merged_tags = _merge_observed_tags(job.tags, tags)
    job = replace(job, tags=merged_tags, about=ended.about, trace=ended.trace)
    if ended.owner is None or job.is_shared:  # ``is_shared`` means ``owner=NOBODY``.
        return job
    # An observer runs even if its owner is closed. Only one that is marked, by its own or the ended
    # job's ``even_if_closed``, passes that exemption on to the jobs that it enqueues.
    is_marked = job_type.even_if_closed or ended.is_marked
    exemption = Exemption.MARKED if is_marked else Exemption.CLEANUP
    return replace(job, owner=ended.owner, exemption=exemption)


def _build_outcome_event(ended: EndedJob, tags: dict[str, object]) -> OutcomeEvent:
    return OutcomeEvent(
        job_id=ended.job_id,
        wire_name=ended.wire_name,
        queue=ended.queue,
        state=ended.state,
        cause=ended.cause,
        attempt=ended.attempt,
        run=ended.run,
        finished_at=ended.finished_at,
        error_class=_truncate_for_storage(ended.error_class),
        message=_truncate_for_storage(ended.message),
        tags=tags,
    )


def _merge_observed_tags(observer_tags: str, tags: dict[str, object]) -> str:
    """Return ``observer_tags`` merged with the ``tags`` of the job that ended, as JSON.

    A search or deletion by tag must find both jobs, because the event repeats data of the ended
    one. The result may exceed the usual size limit of tags.
    """
    return json.dumps(
        {**tags, **json.loads(observer_tags)}, ensure_ascii=False, separators=(",", ":")
    )


def _truncate_for_storage(text: str | None) -> str | None:
    return None if text is None else make_storable(text)[:_MAX_MESSAGE_CHARS]
