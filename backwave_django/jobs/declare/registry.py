"""The registry, which finds job types by job name and lists their declared options.

``@job`` adds each job type to ``registry``. A pump looks up the type of each job that it has
claimed, with ``resolve_stored_job``. It also needs some options of all types in advance, which
methods such as ``timeouts`` and ``retry_policies`` list by job name.
"""

import difflib
import inspect
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from datetime import timedelta
from typing import Any, Final, Literal, Protocol
from uuid import UUID

from django.apps import apps
from msgspec import Struct

from backwave_django.conf import get_config
from backwave_django.core.celery_names import stored_job_name
from backwave_django.core.errors import (
    DuplicateWireName,
    InvalidDeclaration,
    InvalidOption,
    JobTimedOut,
    UndecodablePayload,
    UnknownJobType,
    WrongArguments,
)
from backwave_django.core.lifecycle.job import to_job_type_version
from backwave_django.core.lifecycle.outcomes import UnroutableReason
from backwave_django.core.lifecycle.retention import DeclaredPeriods
from backwave_django.core.lifecycle.retries import Retry, RetryPolicies
from backwave_django.core.limits.keys import DeclaredLimits, LimitSpec, LimitTable, queue_key
from backwave_django.core.schedules.schedule import WALK_PREFIX
from backwave_django.jobs.declare.job_type import JobType, is_redeclared_by_reload
from backwave_django.jobs.enqueue.limits import is_kept
from backwave_django.jobs.handles import JobHandle
from backwave_django.jobs.payload.extended_types import job_functions
from backwave_django.jobs.runtime.parameters import Call
from backwave_django.logs import SafeLogger

logger = SafeLogger("backwave")

type AnyJobType = JobType[Any, Any]
#: Looks up a name that is not declared, and may import a module for that.
type JobTypeFinder = Callable[[str], AnyJobType | None]
#: Announces that a shutdown has begun. Further calls do nothing.
type ShutdownNotifier = Callable[[], object]
#: Backwave's job type for mail, which a process declares when it first needs it.
MAIL_TYPE: Final = "backwave.send_mail"


class PreforkPoolSettings(Struct, frozen=True, kw_only=True):
    """Celery's pool size, and the jobs or bytes after which a pool process is replaced."""

    processes: int
    max_jobs: int | None
    max_memory: int | None


class _CeleryTaskSource(Protocol):
    """The methods of ``celery_broker.source.CeleryTaskSource``, which supplies Celery's tasks."""

    def load(self) -> None: ...
    def queues(self) -> set[str]: ...
    def forget_failures(self, job_ids: Sequence[UUID]) -> None: ...
    def run_worker_init(self) -> None: ...
    def require_pool_choice(self) -> None: ...
    def get_prefork_settings(self) -> PreforkPoolSettings | None: ...
    def worker_lifecycle(
        self, *, is_main: bool, runs_tasks: bool
    ) -> AbstractContextManager[ShutdownNotifier]: ...


class JobTypeRegistry:
    """Finds job types by job name or alias. Safe to use from any thread."""

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._by_name: dict[str, AnyJobType] = {}
        #: Job types whose default name, ``app_label.function``, has to wait for the apps to load.
        self._unnamed: list[AnyJobType] = []
        #: Backwave's own job types. Every process has them, so ``all()`` leaves them out.
        self.built_in: dict[str, AnyJobType] = {}
        #: The finder of each integration that is in use, in the order of the search. Django's tasks
        #: come last, because their finder imports any name that looks like a dotted path.
        self.finders: dict[Literal["celery", "mail", "tasks"], JobTypeFinder | None] = {
            "celery": None,
            "mail": None,
            "tasks": None,
        }
        #: Whether ``TASKS`` names Backwave's backend.
        self.uses_django_tasks = False
        #: The names of all job types that have had a limit. Only for their jobs must a worker check
        #: whether the stored limit key lacks a limit that was declared after the enqueue.
        self.limited: set[str] = set()
        self._overrides: Callable[[AnyJobType], None] | None = None
        self.source: _CeleryTaskSource | None = None

    def load(self) -> None:
        """Register Celery's tasks, if Celery is in use.

        Errors from importing them propagate.
        """
        if self.source is not None and apps.ready:
            self.source.load()

    def worker_lifecycle(
        self, *, is_main: bool, runs_tasks: bool = True
    ) -> AbstractContextManager[ShutdownNotifier]:
        """Return a context manager to wrap this process's work.

        It tells Celery when the process starts and stops working.
        """
        if self.source is None:
            # ``bool`` serves as a ``ShutdownNotifier`` that does nothing.
            return nullcontext(bool)
        return self.source.worker_lifecycle(is_main=is_main, runs_tasks=runs_tasks)

    def set_option_overrides(self, overrides: Callable[[AnyJobType], None] | None) -> None:
        """Call ``overrides`` on every job type, including those added later.

        Pass ``None`` to restore the options from the code.
        """
        with self._lock:
            self._overrides = overrides
            job_types = [registered for _, registered in self._iter_by_name()]
            for job_type in job_types:
                if overrides is not None:
                    overrides(job_type)
                elif job_type.overridden_by:
                    job_type.apply_settings(job_type.code_declaration, {})
            for job_type in job_types:
                if "limit" in job_type.overridden_by:
                    self._reject_conflicting_limits(job_type)
            self.limited.update(
                name for name, registered in self._by_name.items() if registered.limit
            )

    def add(self, job_type: AnyJobType) -> None:
        """Register a job type. A reloaded module replaces the job types that it declared.

        A name that cannot be derived while Django starts is derived at the first lookup. Raises
        ``DuplicateWireName``, and ``InvalidDeclaration`` for a limit key that another job type
        declares with other values.
        """
        with self._lock:
            if job_type.is_named or apps.apps_ready:
                self._register_by_name(job_type)
            else:
                self._unnamed.append(job_type)

    def add_alias(self, name: str, job_type: AnyJobType) -> None:
        """Register a job type under an additional name.

        An example is a dotted path that resolves to it.
        """
        with self._lock:
            self._by_name = {name: job_type, **self._by_name}
            if job_type.limit:
                self.limited.add(name)

    def find(self, wire_name: str) -> AnyJobType | None:
        """Return the job type with this job name or alias, or ``None``.

        If the name is the dotted path of a task, this imports its module. Errors of that import
        propagate.
        """
        return self.declared(wire_name) or self.load_on_demand(wire_name)

    def load_on_demand(self, wire_name: str) -> AnyJobType | None:
        """Return the built-in, task or mail job type with this name, or ``None``.

        This may import the job type's module.
        """
        candidates = (find(wire_name) for find in self.finders.values() if find is not None)
        return self.built_in.get(wire_name) or next(filter(None, candidates), None)

    def declared(self, wire_name: str) -> AnyJobType | None:
        """Return the job type already registered under this name or alias, or ``None``."""
        if self._unnamed:
            self._register_auto_named_types()
        if self.source is not None and wire_name.startswith("celery:"):
            self.load()
        return self._by_name.get(wire_name)

    def get(self, wire_name: str) -> AnyJobType:
        """Return the job type with this name or alias, as ``find`` does.

        If there is none, this raises ``UnknownJobType``, which suggests similar names.
        """
        if callable(wire_name):
            hint = "must be a string: use job.enqueue(...) on a function with @backwave.job"
            raise InvalidOption("wire_name", wire_name, hint)
        job_type = self.find(wire_name)
        if job_type is None:
            similar_names = difflib.get_close_matches(wire_name, self._by_name, n=3)
            raise UnknownJobType(wire_name, similar_names)
        return job_type

    def get_schedulable(self, wire_name: str) -> AnyJobType:
        """Return the schedulable job type with this name or alias.

        Raises ``UnknownJobType`` if there is no such job type, or it is not ``schedulable``.
        """
        job_type = self.find(wire_name)
        if job_type is None or not job_type.schedulable:
            schedulable_names = [other.wire_name for other in self.all() if other.schedulable]
            raise UnknownJobType(wire_name, schedulable_names[:3])
        return job_type

    def all(self) -> tuple[AnyJobType, ...]:
        """Return every job type of the project once, sorted by job name."""
        self.load()
        self._register_auto_named_types()
        with self._lock:
            by_wire_name = {job_type.wire_name: job_type for job_type in self._by_name.values()}
        names = (name for name in sorted(by_wire_name) if not name.startswith(WALK_PREFIX))
        return tuple(by_wire_name[name] for name in names if name != MAIL_TYPE)

    def payload_versions(self) -> tuple[tuple[str, int], ...]:
        """Return each job name and alias with its newest supported payload version."""
        return tuple((name, job_type.version) for name, job_type in self._iter_by_name())

    def limit_keys(self) -> dict[str, tuple[str, ...]]:
        """Return the keys and patterns of the job types that have limits, by name and alias."""
        limits = ((name, job_type.limits) for name, job_type in self._iter_by_name())
        return {name: tuple(limit.key for limit in each) for name, each in limits if each}

    def stored_name(self, text: str) -> str:
        """Return the stored form of a job name, given the form that people see and type."""
        return text if self.declared(text) else stored_job_name(text, self._by_name)

    def get_name_and_aliases(self, wire_name: str) -> list[str]:
        """Return the current name and the aliases of a job type.

        ``wire_name`` can be any of them.
        """
        job_type = self.declared(wire_name)
        return [wire_name] if job_type is None else [job_type.wire_name, *job_type.aliases]

    def map_aliases(self, wire_names: Sequence[str]) -> dict[str, str]:
        """Map all names and aliases of these job types to the name that ``wire_names`` uses."""
        by_alias = {alias: name for name in wire_names for alias in self.get_name_and_aliases(name)}
        return by_alias | {name: name for name in wire_names}

    def retry_policies(self, default: Retry) -> RetryPolicies:
        """Return the retry policy of each job name and alias.

        ``default`` applies to job types without a policy of their own.
        """
        policies = {
            name: job_type.retry
            for name, job_type in self._iter_by_name()
            if job_type.retry is not None
        }
        at_most_once = frozenset(
            name for name, job_type in self._iter_by_name() if job_type.at_most_once
        )
        return RetryPolicies(default=default, own=policies, at_most_once=at_most_once)

    def timeouts(self) -> Mapping[str, timedelta]:
        """Return the timeouts of the job types that have one, by job name and alias."""
        return {
            name: job_type.timeout
            for name, job_type in self._iter_by_name()
            if job_type.timeout is not None
        }

    def retention_periods(self) -> DeclaredPeriods:
        """Return the retention periods of each job name and alias, which may be none."""
        return {name: job_type.retention for name, job_type in self._iter_by_name()}

    def batch_sizes(self) -> Mapping[str, int]:
        """Return the most items per call of the job types with ``batch``, by name and alias."""
        return {name: each.batch.size for name, each in self._iter_by_name() if each.batch}

    def names_not_retried_on_timeout(self) -> frozenset[str]:
        """Return the names and aliases of the job types that do not retry timeouts."""
        return frozenset(
            name for name, job_type in self._iter_by_name() if not job_type.retries(JobTimedOut)
        )

    def own_process_job_names(self) -> frozenset[str]:
        """Return the names and aliases of the job types with ``own_process``.

        Each of their attempts runs in a separate process.
        """
        return frozenset(name for name, job_type in self._iter_by_name() if job_type.own_process)

    def names_needing_any_process(self) -> frozenset[str]:
        """Return the names and aliases of the job types that need a process only to be killable.

        They have ``timeout_mode="kill"``, but neither ``own_process`` nor ``memory_limit``, so
        their process need not be a new one.
        """
        return frozenset(
            name
            for name, job_type in self._iter_by_name()
            if job_type.own_process
            and not (job_type.option("own_process") or job_type.memory_limit)
        )

    def async_job_names(self) -> frozenset[str]:
        """Return the job names and aliases of the job types whose functions are async."""
        return frozenset(name for name, job_type in self._iter_by_name() if job_type.is_async)

    def kept_limit_keys(self) -> frozenset[str]:
        """Return the limit keys and patterns that are declared with ``until="finished"``."""
        limits = (limit for _, job_type in self._iter_by_name() for limit in job_type.limits)
        return frozenset(limit.key for limit in limits if is_kept(limit))

    def limits(self) -> Mapping[str, LimitSpec]:
        """Return the declared limits by key or pattern."""
        limits = [limit for _, job_type in self._iter_by_name() for limit in job_type.limits]
        return {limit.key: limit.cap for limit in limits}

    def queues(self) -> frozenset[str]:
        """Return the default queues of all job types."""
        types = self._iter_by_name()
        return frozenset(each.queue for name, each in types if not name.startswith(WALK_PREFIX))

    def _iter_by_name(self) -> Iterator[tuple[str, AnyJobType]]:
        self.load()
        self._register_auto_named_types()
        with self._lock:
            return iter(sorted(self._by_name.items()))

    def _register_auto_named_types(self) -> None:
        if self._unnamed and apps.apps_ready:
            with self._lock:
                while self._unnamed:
                    self._register_by_name(self._unnamed[0])
                    self._unnamed.pop(0)

    def _register_by_name(self, job_type: AnyJobType) -> None:
        names = (job_type.wire_name, *job_type.aliases)
        for name in names:
            existing = self._by_name.get(name)
            if existing is not None and existing.label != job_type.label:
                raise DuplicateWireName(name, existing.label, job_type.label)
        existing = self._by_name.get(names[0])
        if existing is not None and _has_same_function_code(job_type, existing):
            logger.warning("a factory declared %s again: its last function runs all jobs", names[0])
        if self._overrides is not None:
            self._overrides(job_type)
        self._reject_conflicting_limits(job_type)
        if job_type.limit:
            self.limited.update(names)
        # A new dict, so that lookups need no lock.
        self._by_name = {**self._by_name, **dict.fromkeys(names, job_type)}

    def _reject_conflicting_limits(self, job_type: AnyJobType) -> None:
        if not job_type.limits:
            return
        limits_by_key = {limit.key: limit for limit in job_type.limits}
        for other in self._by_name.values():
            if other is job_type or is_redeclared_by_reload(job_type, other):
                continue
            for other_limit in other.limits:
                limit = limits_by_key.get(other_limit.key, other_limit)
                if other_limit.cap != limit.cap:
                    raise InvalidDeclaration(
                        f"limit key {limit.key!r} is declared with {other_limit.numbers} by "
                        f"{other.label} and with {limit.numbers} by {job_type.label}: use the "
                        "same values in both"
                    )
                for limit in job_type.limits:
                    overlaps = limit.covers(other_limit.key) or other_limit.covers(limit.key)
                    if overlaps and limit.until != other_limit.until:
                        raise InvalidDeclaration(
                            f"limit key {other_limit.key!r} has until={other_limit.until!r} in "
                            f"{other.label}, but {limit.key!r} has until={limit.until!r} in "
                            f"{job_type.label}: use the same value in both, or keys that do not "
                            "overlap"
                        )


def _has_same_function_code(new: AnyJobType, old: AnyJobType) -> bool:
    """Return whether a factory made both job functions from the same ``def``.

    This is false for a function that was declared again by a reloaded module.
    """
    new_function = inspect.unwrap(new)
    old_function = inspect.unwrap(old)
    if new_function is old_function:
        return False
    # The two defaults differ, so that objects without code never count as the same.
    return getattr(new_function, "__code__", 0) is getattr(old_function, "__code__", 1)


registry: Final = JobTypeRegistry()
job_functions.find = registry.declared
job_functions.all = registry.all


def declared_limits() -> DeclaredLimits:
    """Return the limits and queue windows from the code and the settings.

    Operators can override them.
    """
    config = get_config()
    queue_limits = {queue_key(queue): limit for queue, limit in config.limits.items()}
    table = LimitTable({**registry.limits(), **queue_limits}, kept=registry.kept_limit_keys())
    return DeclaredLimits(table, config.windows)


def enqueue(wire_name: str, /, *args: Any, **kwargs: Any) -> JobHandle:
    """Enqueue one job of the type with this ``wire_name``. See ``JobType.enqueue``.

    Raises ``UnknownJobType`` if there is no such job type. The error suggests similar names.

    >>> backwave.enqueue("add", 1, 2).wait(5).output
    3
    """
    return registry.get(wire_name).enqueue(*args, **kwargs)


async def aenqueue(wire_name: str, /, *args: Any, **kwargs: Any) -> JobHandle:
    """``enqueue`` for async code.

    >>> from asgiref.sync import async_to_sync
    >>> async def view():
    ...     return await backwave.aenqueue("add", 1, 2)
    >>> async_to_sync(view)().wait(5).output
    3
    """
    return await registry.get(wire_name).aenqueue(*args, **kwargs)


class UnrunnableJob(Struct, frozen=True):
    """Why this process cannot run a job.

    ``reason`` is set if a process with different code might be able to run it.
    """

    reason: UnroutableReason | None
    error: UndecodablePayload | UnknownJobType | WrongArguments


def resolve_stored_job(
    wire_name: str, payload: str, version: int
) -> tuple[AnyJobType, Call] | UnrunnableJob:
    """Return the job type and the decoded arguments of a stored job.

    Returns ``UnrunnableJob`` if this process cannot run the job.
    """
    job_type = registry.find(wire_name)
    if job_type is None:
        return UnrunnableJob(UnroutableReason.UNKNOWN_TYPE, UnknownJobType(wire_name, in_pump=True))
    # A payload with dataclasses, enums or models has a large offset added to its stored version,
    # which makes it look newer. So remove the offset and compare again.
    if version > job_type.version and (version := to_job_type_version(version)) > job_type.version:
        message = f"the payload has version {version}, this process knows {job_type.version}"
        message += f" of {wire_name!r}"
        return UnrunnableJob(UnroutableReason.NEWER_VERSION, UndecodablePayload(message))
    try:
        call = job_type.decode(payload, version)
        if job_type.batch is not None:
            _require_list(job_type, call, version=version)
    except UndecodablePayload as error:
        return UnrunnableJob(None, error)
    except WrongArguments as error:
        return UnrunnableJob(UnroutableReason.ARGUMENTS, error)
    return job_type, call


def _require_list(job_type: AnyJobType, call: Call, *, version: int) -> None:
    """Raise ``WrongArguments`` unless the first argument of a job with ``batch`` is a list."""
    name = job_type.parameters.ordered[0]
    if type(call.args[0] if call.args else call.kwargs.get(name)) is not list:
        raise WrongArguments(
            job_type.wire_name,
            f"{name} must be a list, because of batch: to convert the jobs that were enqueued "
            f"before, declare an upcaster from version {version}",
        )
