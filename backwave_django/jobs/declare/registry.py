"""The registry, which finds job types by wire name and lists their declared options."""

import difflib
import inspect
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, nullcontext
from datetime import timedelta
from typing import Any, Final, Literal, Protocol, TypeAlias

from django.apps import apps
from msgspec import Struct

from backwave_django.conf import get_config
from backwave_django.core.errors import (
    DuplicateWireName,
    InvalidDeclaration,
    InvalidOption,
    JobTimedOut,
    UndecodablePayload,
    UnknownJobType,
    WrongArguments,
)
from backwave_django.core.lifecycle.outcomes import Unroutable
from backwave_django.core.lifecycle.retries import Retry, RetryTable
from backwave_django.core.limits.keys import Cap, Declared, Limits, queue_key
from backwave_django.jobs.declare.job_type import JobType, is_reloaded
from backwave_django.jobs.handles import JobHandle
from backwave_django.jobs.runtime.parameters import Call
from backwave_django.logs import SafeLogger

logger = SafeLogger("backwave")

AnyJobType: TypeAlias = JobType[Any, Any]
#: Looks up a name that is not declared, and may import a module for that.
Finder: TypeAlias = Callable[[str], AnyJobType | None]
#: Announces that a shutdown has begun. Further calls do nothing.
Notice: TypeAlias = "Callable[[], object]"
#: Backwave's job type for mail, which a process declares when it first needs it.
MAIL_TYPE: Final = "backwave.send_mail"


class Prefork(Struct, frozen=True, kw_only=True):
    """Celery's pool size, and the jobs or bytes after which a pool process is replaced."""

    processes: int
    max_jobs: int | None
    max_memory: int | None


class _Source(Protocol):
    """The methods of ``celery_broker.source.Tasks``, which supplies Celery's tasks."""

    def load(self) -> None: ...
    def queues(self) -> set[str]: ...
    def prepare(self) -> None: ...
    def prefork(self) -> Prefork | None: ...
    def running(self, *, is_main: bool, runs_tasks: bool) -> AbstractContextManager[Notice]: ...


class Registry:
    """Finds job types by wire name or alias. Safe to use from any thread."""

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._by_name: dict[str, AnyJobType] = {}
        self._unnamed: list[AnyJobType] = []
        #: Backwave's own job types. Every process has them, so no list of a project names them.
        self.built_in: dict[str, AnyJobType] = {}
        #: The finder of each integration that is in use, in the order of the search. Django's tasks
        #: come last, because their finder imports any name that looks like a dotted path.
        self.finders: dict[Literal["celery", "mail", "tasks"], Finder | None] = {
            "celery": None,
            "mail": None,
            "tasks": None,
        }
        #: Whether ``TASKS`` names Backwave's backend.
        self.uses_django_tasks = False
        #: The names of all job types that have had a limit. Jobs of the others need no check.
        self.limited: set[str] = set()
        self._overrides: Callable[[AnyJobType], None] | None = None
        self.source: _Source | None = None

    def load(self) -> None:
        """Declare Celery's tasks, if Celery is in use. Errors of their imports propagate."""
        if self.source is not None and apps.ready:
            self.source.load()

    def running(self, *, is_main: bool, runs_tasks: bool = True) -> AbstractContextManager[Notice]:
        """Return a context manager that tells Celery when this process starts and stops work."""
        if self.source is None:
            return nullcontext(bool)
        return self.source.running(is_main=is_main, runs_tasks=runs_tasks)

    def override(self, overrides: Callable[[AnyJobType], None] | None) -> None:
        """Call ``overrides`` on each job type, now and later. ``None`` restores their options."""
        with self._lock:
            self._overrides = overrides
            job_types = [found for _, found in self._iter_by_name()]
            for job_type in job_types:
                if overrides is not None:
                    overrides(job_type)
                elif job_type.set_by:
                    job_type.apply_settings(job_type.in_code, {})
            for job_type in job_types:
                if "limit" in job_type.set_by:
                    self._refuse_other_cap(job_type)
            self.limited.update(name for name, found in self._by_name.items() if found.limit)

    def add(self, job_type: AnyJobType) -> None:
        """Register a job type. A reloaded module replaces the job types that it declared.

        A name that cannot be derived while Django starts is derived at the first lookup. Raises
        ``DuplicateWireName``, and ``InvalidDeclaration`` for a limit key that another job type
        declares with other values.
        """
        with self._lock:
            if job_type.is_named or apps.apps_ready:
                self._index(job_type)
            else:
                self._unnamed.append(job_type)

    def add_alias(self, name: str, job_type: AnyJobType) -> None:
        """Register a job type under one more name, such as a dotted path that leads to it."""
        with self._lock:
            self._by_name = {name: job_type, **self._by_name}
            if job_type.limit:
                self.limited.add(name)

    def find(self, wire_name: str) -> AnyJobType | None:
        """Return the job type with this wire name or alias, or ``None``.

        If the name is the dotted path of a task, this imports its module. Errors of that import
        propagate.
        """
        return self.declared(wire_name) or self.resolve(wire_name)

    def resolve(self, wire_name: str) -> AnyJobType | None:
        """Return the built-in, task or mail job type of this name, or ``None``. May import it."""
        found = (find(wire_name) for find in self.finders.values() if find is not None)
        return self.built_in.get(wire_name) or next(filter(None, found), None)

    def declared(self, wire_name: str) -> AnyJobType | None:
        """Return the job type that was declared under this wire name or alias, or ``None``."""
        if self._unnamed:
            self._name_all()
        if self.source is not None and wire_name.startswith("celery:"):
            self.load()
        return self._by_name.get(wire_name)

    def get(self, wire_name: str) -> AnyJobType:
        """Like ``find``, but raise ``UnknownJobType``, which suggests similar wire names."""
        if callable(wire_name):
            hint = "must be a text: use job.enqueue(...) on a function with @backwave.job"
            raise InvalidOption("wire_name", wire_name, hint)
        found = self.find(wire_name)
        if found is None:
            near = difflib.get_close_matches(wire_name, self._by_name, n=3)
            raise UnknownJobType(wire_name, near)
        return found

    def get_schedulable(self, wire_name: str) -> AnyJobType:
        """Like ``find``, but raise ``UnknownJobType`` unless the job type is ``schedulable``."""
        found = self.find(wire_name)
        if found is None or not found.schedulable:
            others = [each.wire_name for each in self.all() if each.schedulable]
            raise UnknownJobType(wire_name, others[:3])
        return found

    def all(self) -> tuple[AnyJobType, ...]:
        """Return every job type of the project once, sorted by wire name."""
        self.load()
        self._name_all()
        with self._lock:
            once = {job_type.wire_name: job_type for job_type in self._by_name.values()}
        return tuple(once[name] for name in sorted(once) if name != MAIL_TYPE)

    def known(self) -> tuple[tuple[str, int], ...]:
        """Return each wire name and alias with the newest payload version that can be run."""
        return tuple((name, job_type.version) for name, job_type in self._iter_by_name())

    def names_of(self, wire_name: str) -> list[str]:
        """Return the current name and the aliases of the job type that has this name or alias."""
        job_type = self.declared(wire_name)
        return [wire_name] if job_type is None else [job_type.wire_name, *job_type.aliases]

    def retry_table(self, default: Retry) -> RetryTable:
        """Return the retry policy of each wire name and alias, with ``default`` for all others."""
        own = {name: found.retry for name, found in self._iter_by_name() if found.retry is not None}
        once = frozenset(name for name, found in self._iter_by_name() if found.at_most_once)
        return RetryTable(default=default, own=own, at_most_once=once)

    def timeouts(self) -> Mapping[str, timedelta]:
        """Return the timeouts of the job types that have one, by wire name and alias."""
        return {
            name: found.timeout for name, found in self._iter_by_name() if found.timeout is not None
        }

    def final_timeouts(self) -> frozenset[str]:
        """Return the wire names and aliases of the job types that do not retry timeouts."""
        return frozenset(
            name for name, found in self._iter_by_name() if not found.retries(JobTimedOut)
        )

    def own_process(self) -> frozenset[str]:
        """Return the wire names and aliases of the job types whose attempts get a process each."""
        return frozenset(name for name, found in self._iter_by_name() if found.own_process)

    def on_loop(self) -> frozenset[str]:
        """Return the wire names and aliases of the job types whose functions are async."""
        return frozenset(name for name, found in self._iter_by_name() if found.is_async)

    def limits(self) -> Mapping[str, Cap]:
        """Return the declared limits by key or pattern."""
        limits = [limit for _, found in self._iter_by_name() for limit in found.limits]
        return {limit.key: limit.cap for limit in limits if not limit.is_by_job_type}

    def limits_by_job_type(self) -> Mapping[str, Cap]:
        """Return the limits of the deprecated form (a key function), by wire name and alias."""
        limits = [(name, each) for name, found in self._iter_by_name() for each in found.limits]
        return {name: each.cap for name, each in limits if each.is_by_job_type}

    def queues(self) -> frozenset[str]:
        """Return the default queues of all job types."""
        return frozenset(found.queue for _, found in self._iter_by_name())

    def _iter_by_name(self) -> Iterator[tuple[str, AnyJobType]]:
        self.load()
        self._name_all()
        with self._lock:
            return iter(sorted(self._by_name.items()))

    def _name_all(self) -> None:
        if self._unnamed and apps.apps_ready:
            with self._lock:
                while self._unnamed:
                    self._index(self._unnamed[0])
                    self._unnamed.pop(0)

    def _index(self, job_type: AnyJobType) -> None:
        names = (job_type.wire_name, *job_type.aliases)
        for name in names:
            there = self._by_name.get(name)
            if there is not None and there.label != job_type.label:
                raise DuplicateWireName(name, there.label, job_type.label)
        if (there := self._by_name.get(names[0])) is not None and _is_sibling(job_type, there):
            logger.warning("a factory declared %s again: its last function runs all jobs", names[0])
        if self._overrides is not None:
            self._overrides(job_type)
        self._refuse_other_cap(job_type)
        if job_type.limit:
            self.limited.update(names)
        # A new dict, so that lookups need no lock.
        self._by_name = {**self._by_name, **dict.fromkeys(names, job_type)}

    def _refuse_other_cap(self, job_type: AnyJobType) -> None:
        own = {limit.key: limit for limit in job_type.limits if not limit.is_by_job_type}
        for other in self._by_name.values() if own else ():
            if other is job_type or is_reloaded(job_type, other):
                continue
            for theirs in other.limits:
                limit = own.get(theirs.key, theirs)
                if theirs.cap != limit.cap and not theirs.is_by_job_type:
                    raise InvalidDeclaration(
                        f"limit key {limit.key!r} is declared with {theirs.numbers} by "
                        f"{other.label} and with {limit.numbers} by {job_type.label}: use the same"
                    )


def _is_sibling(new: AnyJobType, old: AnyJobType) -> bool:
    """Return whether a factory made both functions from one ``def``, rather than a reload."""
    ours, theirs = inspect.unwrap(new), inspect.unwrap(old)
    return ours is not theirs and getattr(ours, "__code__", 0) is getattr(theirs, "__code__", 1)


registry: Final = Registry()


def declared_limits() -> Declared:
    """Return the limits and queue windows from code and settings. Operators can override them."""
    config = get_config()
    of_queues = {queue_key(queue): cap for queue, cap in config.limits.items()}
    return Declared(
        Limits({**registry.limits(), **of_queues}), config.windows, registry.limits_by_job_type()
    )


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


class CannotRun(Struct, frozen=True):
    """Why this process cannot run a job. ``reason`` is set if other code might run the job."""

    reason: Unroutable | None
    error: UndecodablePayload | UnknownJobType | WrongArguments


def route(wire_name: str, payload: str, version: int) -> tuple[AnyJobType, Call] | CannotRun:
    """Return the job type and the decoded arguments of a stored job, or why it cannot run here."""
    job_type = registry.find(wire_name)
    if job_type is None:
        return CannotRun(Unroutable.UNKNOWN_TYPE, UnknownJobType(wire_name, in_pump=True))
    if version > job_type.version:
        newer = f"the payload has version {version}, this process knows {job_type.version}"
        newer += f" of {wire_name!r}"
        return CannotRun(Unroutable.NEWER_VERSION, UndecodablePayload(newer))
    try:
        return job_type, job_type.decode(payload, version)
    except UndecodablePayload as error:
        return CannotRun(None, error)
    except WrongArguments as error:
        return CannotRun(Unroutable.ARGUMENTS, error)
