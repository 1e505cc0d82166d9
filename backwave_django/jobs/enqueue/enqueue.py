"""Enqueues jobs: checks and encodes the arguments of a call, and inserts its row.

``JobType.enqueue`` uses ``BoundOptions``, which is a job type plus the options of its ``options()``
call. There, ``new_job`` builds a ``NewJob`` from a call, and ``_insert_jobs`` stores it.
Several helpers catch one mistake: passing a parameter's name where its value was meant, as in
``options(unique="order_id")``.
"""

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from copy import deepcopy
from datetime import datetime, timedelta
from functools import cache
from typing import Any, Final, Protocol, Unpack

from asgiref.sync import sync_to_async
from django.core.exceptions import SynchronousOnlyOperation
from django.db import DEFAULT_DB_ALIAS, connections, transaction
from msgspec.structs import replace

from backwave_django import api_suggestions, telemetry
from backwave_django.conf import get_config
from backwave_django.core.errors import InvalidOption, UsageError, WrongArguments
from backwave_django.core.lifecycle.job import EnqueueResult, NewJob, to_stored_version
from backwave_django.jobs import ports
from backwave_django.jobs.enqueue.about import (
    AboutFunction,
    format_about_subject,
    unwrap_enum_member,
)
from backwave_django.jobs.enqueue.batches import Batch, convert_tuple_of_items, prepare_for_batch
from backwave_django.jobs.enqueue.limits import Limit, compute_limit_key
from backwave_django.jobs.enqueue.options import (
    NO_OPTIONS,
    Options,
    OptionValues,
    UniquenessOptions,
    validate_unique_key,
)
from backwave_django.jobs.enqueue.owners import Nobody, OwnerFunction, add_owner, current_owner
from backwave_django.jobs.enqueue.shares import Share, compute_share
from backwave_django.jobs.enqueue.signatures import Signature
from backwave_django.jobs.handles import JobHandle, set_enqueued
from backwave_django.jobs.ids import new_id
from backwave_django.jobs.runtime.context import note_enqueue
from backwave_django.jobs.runtime.parameters import JobParameters
from backwave_django.jobs.tags import (
    CAUSING_OBSERVERS_TAG,
    InsertJobs,
    TagsFunction,
    TagValue,
    carry_hooks,
    causing_observers,
    encode_tags,
    validate_tags,
)
from backwave_django.jobs.validators import key_value_to_string
from backwave_django.logs import warn_once

#: This is not an error, because the pumps may have other settings than this process.
_UNSERVED_QUEUE_WARNING: Final = (
    "%s is enqueued in queue %r, but no group serves it; use one of %s, or add it to the "
    'QUEUES of a group in BACKWAVE["GROUPS"]'
)
#: The options that get a warning if they name a parameter, because its value was probably meant.
_LITERAL_OPTIONS: Final = frozenset({"about", "tags"})
_PARAMETER_NAME_WARNING: Final = (
    "%s is enqueued with %s= that names the parameter %s, but options() takes the string as it "
    "is: pass the value, as in %s"
)
_PLACEHOLDER_PATTERN: Final = re.compile(r"\{[A-Za-z_][\w.]*\}")


class _EnqueueableJobType(Protocol):
    """The part of ``JobType`` that an enqueue needs.

    It is a protocol to avoid an import cycle.
    """

    @property
    def wire_name(self) -> str: ...
    @property
    def label(self) -> str: ...
    @property
    def version(self) -> int: ...
    @property
    def queue(self) -> str: ...
    @property
    def priority(self) -> int: ...
    @property
    def tags(self) -> Mapping[str, TagValue]: ...
    @property
    def tags_function(self) -> TagsFunction | None: ...
    @property
    def encoded_tags(self) -> str: ...
    @property
    def limits(self) -> tuple[Limit, ...]: ...
    @property
    def share(self) -> Share | None: ...
    @property
    def about(self) -> str | AboutFunction | None: ...
    @property
    def owner(self) -> OwnerFunction | Nobody | None: ...
    @property
    def even_if_closed(self) -> bool: ...
    @property
    def unique(self) -> UniquenessOptions | None: ...
    @property
    def batch(self) -> Batch | None: ...
    @property
    def parameters(self) -> JobParameters: ...
    def encode(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> str: ...


@api_suggestions.suggest_on_attribute_error(api_suggestions.BOUND_OPTIONS_ATTRIBUTE_SUGGESTIONS)
class BoundOptions[**P, R]:
    """A job type with options for the jobs that you enqueue. ``JobType.options`` returns one.

    You can keep it and enqueue with it many times. A ``delay`` counts from each enqueue.

    >>> urgent = add.options(priority=50)
    >>> urgent.enqueue(1, 2).record.priority
    50
    """

    __slots__ = ("_options", "_target")

    def __init__(self, target: _EnqueueableJobType, options: Options = NO_OPTIONS) -> None:
        self._target = target
        self._options = options

    def __repr__(self) -> str:
        return f"<options of {self._target.wire_name}>"

    def options(self, **options: Unpack[OptionValues]) -> BoundOptions[P, R]:
        """Return a copy with more options. A new value replaces an earlier one."""
        merged = self._options.merged_with(options, self._target.unique)
        if options.keys() & _LITERAL_OPTIONS:
            _warn_of_parameter_names(self._target, merged)
        if "owner" in options:
            _refuse_parameter_name_as_owner(self._target, merged.owner)
        return BoundOptions(self._target, merged)

    @property
    def job_type(self) -> _EnqueueableJobType:
        """The job type that these options belong to."""
        return self._target

    @property
    def label(self) -> str:
        """The dotted path of the job type's code."""
        return self._target.label

    @property
    def wire_name(self) -> str:
        """The name that jobs of this type are stored under."""
        return self._target.wire_name

    def s(self, *args: P.args, **kwargs: P.kwargs) -> Signature[R]:
        """Return a signature: this job type with these options and arguments.

        You can enqueue it later, add it to a workflow, or pass it to a schedule.
        """
        # The caller may reuse a list. The enqueue refuses values that cannot be copied.
        with suppress(Exception):
            args, kwargs = deepcopy((args, kwargs))
        return Signature(self, args, kwargs)

    def takes(self, parameter: str) -> bool:
        """Return whether the job function has a parameter of this name."""
        return parameter in self._target.parameters.signature.parameters

    def one_off_option(self) -> str | None:
        """Return the name of a given option that schedules do not support, or ``None``."""
        return "unique" if self._target.unique else self._options.one_off_option()

    def _get_delay(self) -> timedelta | None:
        """Return the ``delay`` of these options, or ``None`` if they have none."""
        return self._options.due if isinstance(self._options.due, timedelta) else None

    def _states_owner(self) -> bool:
        """Return whether these options have an ``owner``."""
        return self._options.owner is not None

    def _inherits_owner(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> bool:
        """Return whether neither these options nor the job type give a call an owner."""
        return _compute_stated_owner(self._target, self._options, args, kwargs) is None

    def _get_stated_mark(self) -> bool | None:
        """Return the ``even_if_closed`` of these options, or ``None`` if they have none."""
        return self._options.even_if_closed

    def enqueue(self, *args: P.args, **kwargs: P.kwargs) -> JobHandle[R]:
        """Enqueue one job with these arguments, and return its handle.

        Inside ``transaction.atomic()``, the job exists only if the transaction commits, and pumps
        see it after the commit. An atomic block on another database does not hold the job back:
        use ``on_commit`` there.

        A queue has no maximum length, so this never blocks or fails because a queue is full.

        Raises ``WrongArguments``, ``UnserializableValue``, ``PayloadTooLarge``, ``UnknownParent``
        or ``StoreError``, and ``InvalidOption`` if a job of another type has the unique key. In
        each case, nothing has been written.
        """
        (enqueued,) = _insert_jobs([self.new_job(args, kwargs)])
        return set_enqueued(JobHandle(enqueued.id), enqueued)

    async def aenqueue(self, *args: P.args, **kwargs: P.kwargs) -> JobHandle[R]:
        """``enqueue`` for async code."""
        return await sync_to_async(self.enqueue)(*args, **kwargs)

    def enqueue_many(
        self, calls: Iterable[tuple[Any, ...] | list[Any] | Mapping[str, Any]]
    ) -> list[JobHandle[R]]:
        """Enqueue one job per call, atomically and in bulk.

        A call is a tuple of positional arguments or a dictionary of named ones. The handles are in
        the order of the calls. Raises the same errors as ``enqueue``, with a note that names the
        call. Each debounced job that is already waiting takes a statement of its own.
        """
        now = cache(_read_database_clock)
        jobs = [
            self._build_job_for_bulk_call(number, call, now)
            for number, call in enumerate(calls, start=1)
        ]
        results = _insert_jobs(jobs) if jobs else ()
        return [set_enqueued(JobHandle(enqueued.id), enqueued) for enqueued in results]

    async def aenqueue_many(
        self, calls: Iterable[tuple[Any, ...] | list[Any] | Mapping[str, Any]]
    ) -> list[JobHandle[R]]:
        """``enqueue_many`` for async code."""
        return await sync_to_async(self.enqueue_many)(calls)

    def on_commit(self, *args: P.args, **kwargs: P.kwargs) -> JobHandle[R]:
        """Enqueue one job after the transaction on the default database commits.

        Use this if jobs are stored in a different database from the rows that they are about, or
        for a unique key that many requests share, so that they don't wait for each other.
        If the process or the jobs' database fails right after the commit, the job is lost.
        ``enqueue`` cannot lose it.

        The arguments are checked and encoded immediately. The handle has the job's ID, unless a job
        with the same unique key exists at the commit: the handle then becomes that job's. For
        another database, use ``transaction.on_commit(partial(job.enqueue, 1), using=...)``.
        """
        job = self.new_job(args, kwargs)
        handle: JobHandle[R] = JobHandle(job.id)

        def insert_now() -> None:
            # A parent that was also enqueued on commit may have turned out to be a duplicate. Its
            # handle then has another ID by now, and the old one would raise ``UnknownParent``.
            parents = self._options.parents()
            (enqueued,) = _insert_jobs([replace(job, parents=parents, is_after_commit=True)])
            set_enqueued(handle, enqueued)

        # Tell the running job's context now. ``_insert_jobs`` does that too, but in a ``TestCase``,
        # commit callbacks run only after the attempt has ended.
        note_enqueue([job])
        call_on_commit(insert_now)
        return handle

    def _build_job_for_bulk_call(
        self, number: int, call: object, now: Callable[[], datetime]
    ) -> NewJob:
        try:
            if isinstance(call, tuple | list):
                return self.new_job(tuple(call), {}, now=now)
            if isinstance(call, Mapping):
                return self.new_job((), call, now=now)
            raise WrongArguments(
                self._target.wire_name,
                "each call must be a tuple of arguments, such as (42,), not a "
                f"{type(call).__name__}",
            )
        except UsageError as error:
            error.add_note(f"in call {number} of enqueue_many")
            raise

    def new_job(
        self,
        args: tuple[Any, ...],
        kwargs: Mapping[str, Any],
        *,
        now: Callable[[], datetime] | None = None,
        include_carried_values: bool = True,
    ) -> NewJob:
        """Build the job for a call, without storing it. Raises the errors of ``enqueue``.

        A ``delay`` counts from ``now``, the database's clock, because this machine's may be wrong.
        Without ``include_carried_values``, the job takes nothing from the code around the call.
        """
        job_type = self._target
        if job_type.batch is not None:
            first = job_type.parameters.ordered[0]
            args, kwargs = convert_tuple_of_items(args, kwargs, parameter=first)
        job = self._build_job(args, kwargs, now=now, include_carried_values=include_carried_values)
        options = self._options
        if options.owner is not None or job_type.owner is not None or current_owner() is not None:
            even_if_closed = options.even_if_closed
            if even_if_closed is None and job_type.even_if_closed:
                even_if_closed = True
            job = add_owner(
                job,
                _compute_stated_owner(job_type, options, args, kwargs),
                even_if_closed=even_if_closed,
                may_inherit=include_carried_values,
            )
        if job_type.batch is None:
            return job
        parameter = job_type.parameters.ordered[0]
        return prepare_for_batch(
            job, job_type.batch, parameter=parameter, now=now or _read_database_clock
        )

    def _build_job(
        self,
        args: tuple[Any, ...],
        kwargs: Mapping[str, Any],
        *,
        now: Callable[[], datetime] | None,
        include_carried_values: bool,
    ) -> NewJob:
        job_type = self._target
        options = self._options
        wire_name = job_type.wire_name
        limits = job_type.limits
        payload = job_type.encode(args, kwargs)
        limit_key = None
        if limits:
            limit_key = compute_limit_key(limits, job_type.parameters, args, kwargs)
        share = ""
        if (share_source := job_type.share) is not None:
            share = compute_share(share_source, job_type.parameters, args, kwargs)
        about = options.about or _compute_about_subject(job_type, args, kwargs)
        # Most jobs have only the tags of their type, which are already encoded. A job needs more if
        # it has tags of its own, if ``CARRY`` is in use, or if an observer has led to this enqueue.
        # The last two are stored as tags too, except for schedules in code and the jobs of
        # observers, which are built with ``include_carried_values=False``.
        tags = job_type.encoded_tags
        has_own_tags = options.tags or job_type.tags_function
        if has_own_tags or carry_hooks.read is not None or causing_observers.get():
            declared = _compute_declared_tags(job_type, args, kwargs)
            tags = _encode_job_tags(
                declared, options, include_carried_values=include_carried_values
            )
        rule = job_type.unique
        fields: dict[str, Any] = {
            "id": new_id(),
            "wire_name": wire_name,
            "payload": payload,
            "payload_version": to_stored_version(job_type.version, payload),
            "tags": tags,
            "limit_key": limit_key,
            "share": share,
            "about": about,
        }
        # The commonest enqueue has no options and no unique key, and skips the work below.
        if options is NO_OPTIONS and rule is None:
            return NewJob(**fields, queue=job_type.queue, priority=job_type.priority)
        _warn_if_queue_is_unserved(wire_name, options.queue)
        if options.unique:
            _refuse_unfilled_key(job_type, options.unique, (*args, *kwargs.values()))
        now = now or _read_database_clock
        due_at = options.due_at(now)
        return NewJob(
            **fields,
            queue=job_type.queue if options.queue is None else options.queue,
            priority=job_type.priority if options.priority is None else options.priority,
            due_at=due_at,
            deadline=options.deadline_at(due_at, now),
            own_retry=None if options.retry is None else options.retry.encode(),
            own_attempts=options.max_attempts,
            own_timeout_seconds=options.timeout.total_seconds() if options.timeout else None,
            unique_key=options.unique or _compute_unique_key(job_type, args, kwargs),
            if_duplicate=options.resolve_if_duplicate(rule),
            debounce=None if rule is None else rule.debounce,
            parents=options.parents() if options.after else (),
        )


def enqueue_many(signatures: Iterable[Signature], /) -> list[JobHandle]:
    """Enqueue jobs that each have their own type and options, atomically and in bulk.

    The handles are in the order of the signatures, and jobs with the same unique key are enqueued
    in that order. Raises the same errors as ``JobType.enqueue``. Nothing has been written then.

    >>> handles = backwave.enqueue_many([add.s(1, 2), add.options(priority=5).s(3, 4)])
    >>> [handle.wait(5).output for handle in handles]
    [3, 7]
    """
    now = cache(_read_database_clock)
    jobs = []
    items: Iterable[object] = signatures
    for number, signature in enumerate(items, start=1):
        if not isinstance(signature, Signature):
            hint = f"item {number} must be a call such as job.s(42) or job.options(...).s(42)"
            raise InvalidOption("signatures", type(signature).__name__, hint)
        try:
            jobs.append(signature._build_job(now))  # noqa: SLF001 - not for users
        except UsageError as error:
            error.add_note(f"in call {number} of enqueue_many")
            raise
    results = _insert_jobs(jobs) if jobs else ()
    return [set_enqueued(JobHandle(enqueued.id), enqueued) for enqueued in results]


async def aenqueue_many(signatures: Iterable[Signature], /) -> list[JobHandle]:
    """``enqueue_many`` for async code.

    >>> from asgiref.sync import async_to_sync
    >>> len(async_to_sync(backwave.aenqueue_many)([add.s(1, 2), add.s(3, 4)]))
    2
    """
    return await sync_to_async(enqueue_many)(signatures)


def _warn_of_parameter_names(job_type: _EnqueueableJobType, options: Options) -> None:
    names = job_type.parameters.names
    meant_by_tags = [
        name
        for tag, value in options.tags.items()
        for name in api_suggestions.find_parameters_meant_by_tag(tag, value, names)
    ]
    for option, meant, example in (
        ("about", api_suggestions.find_meant_parameters(options.about, names), "about=str({name})"),
        ("tags", meant_by_tags, 'tags={{"{name}": {name}}}'),
    ):
        for name in meant:
            spelling = example.format(name=name)
            warn_once(_PARAMETER_NAME_WARNING, job_type.wire_name, option, name, spelling)


def _refuse_unfilled_key(
    job_type: _EnqueueableJobType, key: str, arguments: tuple[Any, ...]
) -> None:
    """Raise ``InvalidOption`` if ``key`` has a name or a placeholder where a value was meant.

    All jobs would share such a key, so only one of them would run. Text that an argument contains
    is a value, whatever it looks like.
    """
    names = api_suggestions.find_meant_parameters(key, job_type.parameters.names)
    if names and _has_value_after_dot(key, names[0], arguments):
        names = []
    # A placeholder such as ``{order}`` is a mistake even if the job has no such parameter.
    for text in _PLACEHOLDER_PATTERN.findall(key) or names:
        if text in repr(arguments):
            continue
        meant = names[0] if names else text.strip("{}")
        hint = (
            "is taken as it is, so all such jobs would share one key: pass the value in an "
            f'f-string, as in unique=f"{job_type.wire_name}:{{{meant}}}"'
        )
        raise InvalidOption("unique", key, hint)


def _has_value_after_dot(key: str, name: str, arguments: tuple[Any, ...]) -> bool:
    """Return whether ``key`` has a value after the dot (``"order.42"``), and not an attribute."""
    if not key.startswith(f"{name}."):
        return False
    attribute = key.removeprefix(f"{name}.").partition(",")[0]
    if attribute in {"id", "pk"}:  # Any other attribute must exist on one of the arguments.
        return False
    return not any(hasattr(each, attribute) for each in arguments if not isinstance(each, str))


def _refuse_parameter_name_as_owner(job_type: _EnqueueableJobType, owner: object) -> None:
    if isinstance(owner, str) and owner in job_type.parameters.names:
        hint = f"names a parameter, but is taken as it is: pass a row, as in Customer(pk={owner})"
        raise InvalidOption("owner", owner, hint)


def _compute_stated_owner(
    job_type: _EnqueueableJobType,
    options: Options,
    args: tuple[Any, ...],
    kwargs: Mapping[str, Any],
) -> object:
    """Return the owner that the options or else the job type give a job, or ``None``."""
    owner = options.owner() if callable(options.owner) else options.owner
    if owner is not None:
        return owner
    if callable(job_type.owner):
        return job_type.parameters.evaluate_key_source(job_type.owner, args, kwargs)
    return job_type.owner


def _warn_if_queue_is_unserved(wire_name: str, queue: str | None) -> None:
    if queue is not None and queue not in get_config().queues:
        warn_once(_UNSERVED_QUEUE_WARNING, wire_name, queue, ", ".join(sorted(get_config().queues)))


def _read_database_clock() -> datetime:
    return ports.get_ports().enqueue_store.clock_for_enqueue()


def _insert_jobs(jobs: Sequence[NewJob]) -> tuple[EnqueueResult, ...]:
    # If a job is enqueueing these, tell its context. After a wait, the job's function runs again
    # from the top, and gets a warning if that repeats an enqueue.
    note_enqueue(jobs)
    try:
        insert: InsertJobs = ports.get_ports().enqueue_store.enqueue
        warn_if_in_other_database_transaction(jobs[0].wire_name)
        if carry_hooks.guard is not None:
            insert = carry_hooks.with_tenant_key_check(insert)
        return telemetry.insert_in_producer_span(jobs, insert)
    except SynchronousOnlyOperation:
        raise SynchronousOnlyOperation(
            f"enqueueing {jobs[0].wire_name!r} from async code would block the event loop; "
            "use await job.aenqueue(...), or aenqueue_many"
        ) from None


def warn_if_in_other_database_transaction(wire_name: str) -> None:
    """Warn if the caller has a transaction open on a database that does not store jobs."""
    jobs_alias = get_config().database
    for alias in connections.settings.keys() - {jobs_alias}:
        # The blocks of a TestCase are not transactions of the code under test.
        blocks = connections[alias].atomic_blocks
        is_in_transaction = blocks and not getattr(blocks[-1], "_from_testcase", False)
        if not is_in_transaction:
            continue
        # The warning recommends ``on_commit``, which waits for the default database. That would
        # gain nothing for a job that is already part of the default database's transaction.
        if jobs_alias == DEFAULT_DB_ALIAS and connections[jobs_alias].in_atomic_block:
            continue
        message = (
            "%s was enqueued in a transaction on the database %r, which does not store jobs: "
            "it can start before the commit, and a rollback does not remove it; use on_commit"
        )
        warn_once(message, wire_name, alias)


def _compute_unique_key(
    job_type: _EnqueueableJobType, args: tuple[Any, ...], kwargs: Mapping[str, Any]
) -> str | None:
    rule = job_type.unique
    if rule is None:
        return None
    if isinstance(rule.key, str):
        return rule.key
    call = job_type.parameters.select_callback_arguments(rule.key, args, kwargs)
    key = rule.key(*call.args, **call.kwargs)
    if key is None and rule.debounce is not None:
        raise InvalidOption("unique", key, "debounce needs a key: return a string for each call")
    return None if key is None else validate_unique_key(key)


def _compute_declared_tags(
    job_type: _EnqueueableJobType, args: tuple[Any, ...], kwargs: Mapping[str, Any]
) -> Mapping[str, TagValue]:
    if job_type.tags_function is None:
        return job_type.tags
    tags = job_type.parameters.evaluate_key_source(job_type.tags_function, args, kwargs)
    return {} if tags is None else validate_tags(tags)


def _encode_job_tags(
    declared: Mapping[str, TagValue], options: Options, *, include_carried_values: bool
) -> str:
    """Return a new job's tags as JSON.

    With ``include_carried_values``, they include the ``CARRY`` values and the observers that caused
    the job.
    """
    carried = {}
    if include_carried_values and carry_hooks.read is not None:
        carried = carry_hooks.read()
    if include_carried_values and causing_observers.get():
        carried[CAUSING_OBSERVERS_TAG] = causing_observers.get()
    return encode_tags({**declared, **options.tags, **carried})


def _compute_about_subject(
    job_type: _EnqueueableJobType, args: tuple[Any, ...], kwargs: Mapping[str, Any]
) -> str | None:
    if job_type.about is None:
        return None
    subject = job_type.parameters.evaluate_key_source(job_type.about, args, kwargs)
    if isinstance(job_type.about, str):
        hint = "the argument must be a string, an integer, a UUID or None"
        subject = key_value_to_string("about", unwrap_enum_member(subject), hint=hint) or None
    return None if subject is None else format_about_subject(subject)


def call_on_commit(callback: Callable[[], object]) -> None:
    """Call ``callback`` as ``transaction.on_commit`` does, but open no connection for that.

    Django would open one to find that there is no transaction. A thread outside a request would
    never return it to the pool.
    """
    connection = connections[DEFAULT_DB_ALIAS]
    if connection.connection is None and not connection.in_atomic_block:
        callback()
    else:
        transaction.on_commit(callback)
