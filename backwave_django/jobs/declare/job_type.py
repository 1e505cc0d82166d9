"""``JobType``: the object that ``@job`` returns and registers under a job name.

A job type holds a function and its options. In the caller's process, ``enqueue`` uses ``encode`` to
turn a call into a payload. In a worker, ``decode`` restores and upcasts the arguments, and
``invoke`` calls the function.

A call is *unbound* if its arguments cannot be matched to the function's parameters, because a
decorator changes them on the way.
"""

import functools
from collections.abc import Callable, Iterable, Mapping
from contextlib import AbstractContextManager
from datetime import datetime, timedelta
from enum import StrEnum
from typing import Any, Final, Protocol, Unpack, cast

from msgspec import Struct

from backwave_django import api_suggestions
from backwave_django.core.durations import Duration
from backwave_django.core.errors import (
    InvalidDeclaration,
    UnserializableValue,
    ValueDoesNotFit,
    WrongArguments,
)
from backwave_django.core.lifecycle.job import to_job_type_version
from backwave_django.core.lifecycle.outcomes import Failure
from backwave_django.core.lifecycle.retention import TypePeriods
from backwave_django.core.lifecycle.retries import Retry
from backwave_django.jobs.enqueue.about import AboutFunction
from backwave_django.jobs.enqueue.batches import Batch
from backwave_django.jobs.enqueue.enqueue import BoundOptions
from backwave_django.jobs.enqueue.limits import Limit, limits_as_tuple
from backwave_django.jobs.enqueue.options import OptionValues, UniquenessOptions
from backwave_django.jobs.enqueue.owners import Nobody, OwnerFunction
from backwave_django.jobs.enqueue.shares import Share
from backwave_django.jobs.enqueue.signatures import Signature
from backwave_django.jobs.handles import JobHandle
from backwave_django.jobs.payload.codec import (
    OBJECT_DECODER,
    UNBOUND_CALL_MARKER,
    UNNAMED_ARGS_KEY,
    decode_call_with_positional_count,
    encode_call,
)
from backwave_django.jobs.payload.encryption import NoDecryptionKey, decrypt, encrypt
from backwave_django.jobs.payload.extended_types import SECRET_TAG, has_stored_object
from backwave_django.jobs.payload.values import encode_value
from backwave_django.jobs.runtime import services
from backwave_django.jobs.runtime.context import JobContext
from backwave_django.jobs.runtime.function import FirstArgumentFactory, JobFunction, TimeoutGuard
from backwave_django.jobs.runtime.parameters import Call, JobParameters
from backwave_django.jobs.tags import TagsFunction, TagValue, encode_tags
from backwave_django.jobs.validators import derive_wire_name
lazy from backwave_django.jobs.declare.batches import check_batch
lazy from backwave_django.jobs.payload.typed.arguments import TypedArguments
lazy from backwave_django.jobs.runtime.direct_call import direct_call_context

type Upcaster = Callable[[dict[str, Any]], dict[str, Any]]

#: Computes the wait after a failure, from the number of the attempt (1 is the first) and the
#: exception. ``None`` leaves it to the retry policy.
type RetryDelay = Callable[[int, BaseException], Duration | None]


class AttemptListener(Protocol):
    """Receives the start and result of a job type's attempts, on the thread that runs them.

    An outcome is recorded a moment after the listener receives it. The listener does not receive
    outcomes that are decided outside the function, such as the end of an attempt whose process
    dies.
    """

    def on_start(self, ctx: JobContext, *, at: datetime) -> None:
        """Handle the start of an attempt, just before the job function runs."""

    def on_success(self, ctx: JobContext, value: object, *, at: datetime) -> None:
        """Receive the ``value`` that the job function has returned."""

    def on_final_failure(self, ctx: JobContext, failure: Failure, *, at: datetime) -> None:
        """Handle a failure that will not be retried.

        This is called while the exception is still being handled.
        """


class TimeoutMode(StrEnum):
    """What a timeout does to the job function, besides failing its attempt.

    With ``signal``, the function gets a stop request. With ``raise``, ``JobTimedOut`` is also
    raised inside it. With ``kill``, the job gets its own process, which is killed at the timeout.
    """

    SIGNAL = "signal"
    RAISE = "raise"
    KILL = "kill"


class Declaration(Struct, frozen=True, kw_only=True):
    """The validated options that a decorator declares for a job type."""

    wire_name: str | None = None
    aliases: tuple[str, ...] = ()
    queue: str = "default"
    priority: int = 0
    retry: Retry | None = None
    retry_on: tuple[type[BaseException], ...] | None = None
    give_up_on: tuple[type[BaseException], ...] = ()
    retry_delay: RetryDelay | None = None
    timeout: timedelta | None = None
    limit: Limit | tuple[Limit, ...] | None = None
    share: Share | None = None
    tags: Mapping[str, TagValue] | TagsFunction = {}
    version: int | None = None
    schedulable: bool = False
    timeout_mode: TimeoutMode = TimeoutMode.SIGNAL
    atomic: bool = False
    at_most_once: bool = False
    own_process: bool = False
    memory_limit: int | None = None
    about: str | AboutFunction | None = None
    owner: OwnerFunction | Nobody | None = None
    even_if_closed: bool = False
    secret: tuple[str, ...] = ()
    unique: UniquenessOptions | None = None
    batch: Batch | None = None
    retention: TypePeriods = frozendict()

    @property
    def needs_own_process(self) -> bool:
        """Whether each attempt gets a process. Only a process can be killed at a timeout."""
        return self.own_process or self.timeout_mode is TimeoutMode.KILL


@api_suggestions.suggest_on_attribute_error(api_suggestions.JOB_ATTRIBUTE_SUGGESTIONS)
class JobType[**P, R]:
    """A function or class that can run as a job. ``@job`` returns one.

    Call it to run the function immediately, as plain Python. Use ``enqueue`` to run it in the
    background.

    The ``timeout`` and ``timeout_mode`` attributes have the values of those options, after
    ``JOB_OPTIONS`` has been applied. The harness enforces no timeouts, so assert on these two to
    test that a job is protected from hangs.

    mypy ignores class decorators, so for a class, write ``build = job("reports.build")(Report)``.

    >>> add(1, 2)
    3
    >>> add.enqueue(1, 2).state
    <JobState.SCHEDULED: 'scheduled'>
    >>> @backwave.job("convert", timeout=60, timeout_mode="kill")
    ... def convert(): ...
    >>> convert.timeout, convert.timeout_mode == "kill"
    (datetime.timedelta(seconds=60), True)
    """

    #: Receives the start and result of attempts. Only tasks have one.
    listener: AttemptListener | None = None
    #: Whether arguments may be dataclasses, enums and models.
    _takes_typed_values = True
    #: Whether each payload says how many arguments came by position, even without a decorator. The
    #: job types of Django's tasks set this, because their results show ``args`` and ``kwargs``.
    _stores_positions = False
    #: What the job type is, if that rules out ``batch``.
    _kind_without_batches = ""

    def __init__(
        self,
        code: Callable[P, R] | type[Any],
        declaration: Declaration,
        *,
        first: FirstArgumentFactory | None = None,
    ) -> None:
        # ``first`` builds a first argument that callers don't pass: the context of a Django task.
        self._function = JobFunction(code, first=first)
        _validate_declaration(declaration, self._function)
        #: The options of the decorator, without those of the settings.
        self.code_declaration: Final = declaration
        self.apply_settings(declaration, {})
        self._wire_name = declaration.wire_name
        self._upcasters: dict[int, Upcaster] = {}
        self._position_upcasters: dict[int, Callable[[Any], Any]] = {}
        self.version = 1 if declaration.version is None else declaration.version
        self.aliases: Final = declaration.aliases
        self.retry_delay: Final = declaration.retry_delay
        self.share: Final = declaration.share
        self.unique: Final = declaration.unique
        self.atomic: Final = declaration.atomic
        self.secret: Final = declaration.secret
        self.tags: Final = {} if callable(declaration.tags) else declaration.tags
        self.tags_function: Final = declaration.tags if callable(declaration.tags) else None
        self.schedulable: Final = declaration.schedulable
        self.encoded_tags: Final = encode_tags(self.tags)
        self.label: Final = self._function.label
        self.module: Final = code.__module__
        self.is_async: Final = self._function.is_async
        self._without_options: Final[BoundOptions[P, R]] = BoundOptions(self)
        # For a job class, ``__wrapped__`` must be its ``run`` method. Otherwise, tools that ask for
        # the signature would find the constructor's.
        functools.update_wrapper(self, self._function.run_function, updated=())
        self.__name__ = code.__name__
        self.__qualname__ = code.__qualname__
        self.__doc__ = code.__doc__

    def apply_settings(self, declaration: Declaration, overridden_by: Mapping[str, str]) -> None:
        """Replace the job type's options with those in ``declaration``.

        ``overridden_by`` maps each overridden option to the ``JOB_OPTIONS`` key that set it.
        """
        if declaration.batch is not None:
            check_batch(declaration, self._function, kind=self._kind_without_batches)
        self.batch = declaration.batch
        self._declared = declaration
        self.overridden_by = overridden_by
        self.queue = declaration.queue
        self.priority = declaration.priority
        self.retry = declaration.retry
        self.timeout = declaration.timeout
        self.timeout_mode = declaration.timeout_mode
        self.limit = declaration.limit
        self.limits = limits_as_tuple(declaration.limit)
        self.at_most_once = declaration.at_most_once
        self.own_process = declaration.needs_own_process
        self.memory_limit = declaration.memory_limit
        self.owner = declaration.owner
        self.even_if_closed = declaration.even_if_closed
        self.retention = declaration.retention

    def _refuse_batches(self, kind: str) -> None:
        """Rule out ``batch``, also in the settings. ``kind`` says why, as in "an observer"."""
        self._kind_without_batches = kind
        self.apply_settings(self._declared, self.overridden_by)

    def option(self, name: str) -> object:
        """Return the current value of an option of ``job``.

        The value comes from the code, unless the settings override it.
        """
        return getattr(self._declared, name)

    def __repr__(self) -> str:
        return f"<job type {self._wire_name or self.label}>"

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> R:
        """Run the function immediately, in this process. Nothing is stored.

        Pass ``context()`` and ``service()`` parameters yourself, or leave them out to have them
        filled in. An async function returns a coroutine. Inside ``SERVICES`` and the factory of a
        job class, calling that class returns an instance instead.
        """
        if self.job_class is not None and services.is_instantiating_job_classes():
            return cast("R", self.job_class(*args, **kwargs))
        if self.is_async:
            return cast("R", self._acall_directly(args, kwargs))
        with self._open_direct_call() as ctx:
            return cast("R", self._function.call(args, kwargs, ctx))

    async def _acall_directly(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> Any:
        with self._open_direct_call() as ctx:
            return await self._function.acall(args, kwargs, ctx)

    def _open_direct_call(self) -> AbstractContextManager[JobContext]:
        return direct_call_context(self._wire_name or self.label, queue=self.queue)

    @property
    def job_class(self) -> type[Any] | None:
        """The class that ``@job`` decorates, or ``None`` if it decorates a function."""
        return self._function.cls

    @property
    def is_named(self) -> bool:
        """Whether the job name is known yet.

        A default name can only be derived once the apps are loaded.
        """
        return self._wire_name is not None

    @property
    def wire_name(self) -> str:
        """The name that jobs of this type are stored under.

        Raises ``AppRegistryNotReady`` while Django is starting, and ``InvalidDeclaration`` if the
        function has no name and is in no installed app.
        """
        if self._wire_name is None:
            self._wire_name = derive_wire_name(self._function.code)
        return self._wire_name

    def retries(self, kind: type[BaseException]) -> bool:
        """Return whether an exception of this class allows a retry."""
        if issubclass(kind, self._declared.give_up_on):
            return False
        retry_on = self._declared.retry_on
        return retry_on is None or issubclass(kind, retry_on)

    def names_group(self, kind: type[BaseException]) -> bool:
        """Return whether ``retry_on`` or ``give_up_on`` lists an exception group class of ``kind``.

        If so, a group's own class decides about a retry, and not the exceptions inside it.
        """
        listed_classes = (*(self._declared.retry_on or ()), *self._declared.give_up_on)
        return any(
            issubclass(listed, BaseExceptionGroup) and issubclass(kind, listed)
            for listed in listed_classes
        )

    @property
    def about(self) -> str | AboutFunction | None:
        """The ``about`` option.

        It is the name of a parameter, or a function that returns the row or string that a job is
        about.
        """
        return self._declared.about

    @property
    def parameters(self) -> JobParameters:
        """The parameters of the job function."""
        return self._function.parameters

    def options(self, **options: Unpack[OptionValues]) -> BoundOptions[P, R]:
        """Return this job type with options for the jobs you enqueue. Raises ``InvalidOption``.

        * ``delay`` (a duration) or ``due_at`` (an aware ``datetime``): when the job is due
        * ``deadline``: the latest start time, as a ``datetime`` or a duration after the due time
        * ``queue`` and ``priority``: replace the job type's values. ``tags`` are added to its tags.
        * ``retry``, ``max_attempts`` and ``timeout``: override the job type and the worker group.
          ``max_attempts`` does not change the retry delays.
        * ``unique``: a key that deduplicates jobs. It needs ``if_duplicate``, unless the job type
          has a key of its own, whose policy then applies. See ``backwave.job``.
        * ``about``: the row that the job is about, such as an order, or a string
        * ``owner``: whose work the job is, as a row, a string, ``NOBODY`` or ``current_owner``.
          With ``even_if_closed=True``, the job runs even if that owner is closed.
        * ``after``: jobs that must finish first. With ``after_mode="on_any"`` they may also fail.

        ``unique=None`` does not remove the job type's key. A requeued job keeps its options, except
        for ``delay``, ``due_at`` and ``deadline``.

        With ``"wait"``, ``"supersede"`` or ``debounce``, an enqueue locks the key's last job, which
        cannot start, finish or save progress until your transaction ends. Above ``READ COMMITTED``
        on PostgreSQL, concurrent enqueues of any unique key can raise a serialization failure, and
        you must then retry your transaction.
        """
        return self._without_options.options(**options)

    def s(self, *args: P.args, **kwargs: P.kwargs) -> Signature[R]:
        """Return a signature: this job type with these arguments.

        You can enqueue it later, add it to a workflow, or pass it to a schedule.
        """
        return self._without_options.s(*args, **kwargs)

    def enqueue(self, *args: P.args, **kwargs: P.kwargs) -> JobHandle[R]:
        """Enqueue one job with these arguments. See ``BoundOptions.enqueue``."""
        return self._without_options.enqueue(*args, **kwargs)

    async def aenqueue(self, *args: P.args, **kwargs: P.kwargs) -> JobHandle[R]:
        """``enqueue`` for async code."""
        return await self._without_options.aenqueue(*args, **kwargs)

    def enqueue_many(
        self, calls: Iterable[tuple[Any, ...] | list[Any] | Mapping[str, Any]]
    ) -> list[JobHandle[R]]:
        """Enqueue many jobs together. See ``BoundOptions.enqueue_many``."""
        return self._without_options.enqueue_many(calls)

    async def aenqueue_many(
        self, calls: Iterable[tuple[Any, ...] | list[Any] | Mapping[str, Any]]
    ) -> list[JobHandle[R]]:
        """``enqueue_many`` for async code."""
        return await self._without_options.aenqueue_many(calls)

    def on_commit(self, *args: P.args, **kwargs: P.kwargs) -> JobHandle[R]:
        """Enqueue one job after the transaction commits.

        See ``BoundOptions.on_commit``.
        """
        return self._without_options.on_commit(*args, **kwargs)

    def upcast(self, *, from_version: int) -> Callable[[Upcaster], Upcaster]:
        """Declare a function that converts arguments of an older version to the next version.

        The function gets a dictionary of arguments by name and returns the new one. In it, a
        dataclass or a model is a dictionary of its fields, and an enum member is its value. That
        dictionary's ``class_name`` attribute has the name of the stored class.

        This raises the job type's ``version`` to at least ``from_version + 1``.
        """
        return self._build_upcaster_decorator(self._upcasters, from_version)

    def upcast_position(
        self, *, from_version: int
    ) -> Callable[[Callable[[Any], Any]], Callable[[Any], Any]]:
        """Declare a function that converts a saved ``ctx.position`` to the next version.

        The decorated function gets the position and returns the new one. Without such a function,
        the job gets the positions of older versions unchanged.

        If the old code saved a row count, and the new code uses ``ctx.chunks`` over a file or a
        list, return ``{"rows": position}``.
        """
        return self._build_upcaster_decorator(self._position_upcasters, from_version)

    def position_from(self, position: Any, version: int) -> Any:
        """Upcast a checkpoint's ``position`` from ``version`` to the current version."""
        for from_version in range(version, self.version):
            upcaster = self._position_upcasters.get(from_version)
            if upcaster is not None:
                position = upcaster(position)
        return position

    def _build_upcaster_decorator[F](
        self, upcasters: dict[int, F], from_version: int
    ) -> Callable[[F], F]:
        if type(from_version) is not int or from_version < 1:
            raise InvalidDeclaration(
                f"{self.label}: from_version={from_version!r}: must be an integer, 1 or more"
            )
        if from_version in upcasters:
            raise InvalidDeclaration(f"{self.label}: two upcasters from version {from_version}")
        declared_version = self._declared.version
        if declared_version is not None and from_version >= declared_version:
            raise InvalidDeclaration(
                f"{self.label}: an upcaster from version {from_version} makes version "
                f"{from_version + 1}, but version={declared_version} is declared; raise it"
            )

        def register_upcaster(upcaster: F) -> F:
            upcasters[from_version] = upcaster
            self.version = max(self.version, from_version + 1)
            return upcaster

        return register_upcaster

    def encode(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> str:
        """Return the arguments of a call as the JSON text that a job stores.

        Raises ``WrongArguments`` and ``UnserializableValue``.
        """
        parameters = self.parameters
        # Arguments are stored by name. But a decorator may read ``args[0]``, so the worker must be
        # able to pass as many by position as the caller did. ``positional_count`` is that number,
        # ``None`` if it does not matter, or ``UNBOUND_CALL_MARKER`` for an unbound call.
        stores_positional_count = self._stores_positions or (args and parameters.is_decorated)
        positional_count = len(args) if stores_positional_count else None
        try:
            call = parameters.bind(self.wire_name, args, kwargs)
        except WrongArguments as error:
            # The call does not fit the signature, but a decorator may still accept it.
            call = self._accept_unbound_call(args, kwargs, or_raise=error)
            positional_count = UNBOUND_CALL_MARKER
        else:
            if args and parameters.is_signature_uncertain and parameters.has_shifted_arguments:
                # The call fits the signature, but ``bind`` may have given its arguments the wrong
                # names, because the function will receive them in other positions.
                problem = WrongArguments(self.wire_name, "a decorator shifts its arguments")
                call = self._accept_unbound_call(args, kwargs, or_raise=problem)
                positional_count = UNBOUND_CALL_MARKER
        return self._encode_call(call, positional_count)

    def _accept_unbound_call(
        self, args: tuple[Any, ...], kwargs: Mapping[str, Any], *, or_raise: WrongArguments
    ) -> Call:
        """Return a call whose arguments cannot be matched to parameters, just as it was made.

        Only a decorator can make such a call work, so without one, this raises the given error.
        """
        error = or_raise
        parameters = self.parameters
        # A stored argument would take the place of the context or service that a worker fills in.
        passes_injected_parameter = parameters.injected.keys() & kwargs.keys()
        if not parameters.is_signature_uncertain or passes_injected_parameter:
            for name in kwargs.keys() - parameters.signature.parameters.keys():
                _note_misplaced_option(error, name)
            raise error
        if self.secret and args:
            # Without their names, we cannot tell which of these arguments to encrypt.
            error.add_note("If a decorator changes the call, pass the arguments by name.")
            raise error
        return Call(args, dict(kwargs))

    def _encode_call(self, call: Call, positional: int | None, *, is_typed: bool = False) -> str:
        try:
            args, kwargs = self._encrypt_secret_arguments(call) if self.secret else call
            names = self._function.parameters.ordered
            return encode_call(args, kwargs, names=names, positional=positional, is_typed=is_typed)
        except UnserializableValue:
            if is_typed or not self._takes_typed_values:
                raise
        # The codec has refused a value. Try once more, with dataclasses, enums and models
        # converted.
        dumped = Call(*get_typed_arguments(self).dump(*call))
        return self._encode_call(dumped, positional, is_typed=True)

    def encode_output(self, value: object) -> str | None:
        """Return the function's return value as it is stored, or ``None`` for ``None``."""
        if value is None:
            return None
        return encode_value(value, wire_name=self._wire_name, where="output")

    def _encrypt_secret_arguments(self, call: Call) -> Call:
        return self.parameters.replace_arguments(
            call, self.secret, lambda name, value: encrypt(value, where=f"argument {name!r}")
        )

    def _decrypt_secret_arguments(
        self, args: tuple[object, ...], kwargs: dict[str, object]
    ) -> Call:
        reveal = functools.partial(decrypt, tagged_decoder=OBJECT_DECODER)
        try:
            return Call(tuple(map(reveal, args)), {key: reveal(kwargs[key]) for key in kwargs})
        except NoDecryptionKey as error:  # Another pump may have the key.
            raise WrongArguments(self.wire_name, str(error)) from None

    def _get_job_timeout(self, payload: Callable[[], str]) -> timedelta | None:  # noqa: ARG002 - for subclasses
        """Return the timeout of one job. A subclass may read it from ``payload()``."""
        return self.timeout

    def _expects(self, error: BaseException) -> bool:  # noqa: ARG002 - for subclasses
        """Return whether a failure with ``error`` is routine, and is logged as information."""
        return False

    def decode(self, payload: str, version: int) -> Call:
        """Return the arguments in a ``payload`` of this ``version``, as the caller passed them.

        Raises ``UndecodablePayload`` for an invalid payload, and ``WrongArguments`` if the upcast
        arguments do not match the job function's signature.
        """
        args, kwargs, positional_count = decode_call_with_positional_count(
            payload, tagged_decoder=OBJECT_DECODER
        )
        has_secrets = SECRET_TAG in payload
        if has_secrets:
            args, kwargs = self._decrypt_secret_arguments(args, kwargs)
        # Searching the text for the tag of a typed value spares most jobs a walk through their
        # arguments. But encryption hides the tags inside a secret.
        may_have_typed_values = has_secrets or '"$object"' in payload
        if may_have_typed_values and has_stored_object((args, kwargs)):
            # Only a payload with typed values has an offset in its stored version, so only this
            # branch has to remove it.
            args, kwargs = self._restore_typed_arguments(args, kwargs, to_job_type_version(version))
        elif version < self.version and self._upcasters:
            args, kwargs = self._upcast_arguments(args, kwargs, version)
        parameters = self._function.parameters
        if positional_count == UNBOUND_CALL_MARKER and parameters.is_signature_uncertain:
            return Call(args, kwargs)
        call = parameters.bind(self.wire_name, args, kwargs)
        if positional_count > 0:
            return parameters.with_positional_arguments(call, positional_count)
        return call

    def _restore_typed_arguments(
        self, args: tuple[object, ...], kwargs: dict[str, object], version: int
    ) -> tuple[tuple[Any, ...], dict[str, Any]]:
        typed = get_typed_arguments(self)
        try:
            if version < self.version and self._upcasters:
                upcast = functools.partial(self._upcast_arguments, version=version)
                return typed.load_upcast((args, kwargs), upcast)
            return typed.load(args, kwargs)
        except ValueDoesNotFit as error:  # Another pump may have the code that it fits.
            raise WrongArguments(self.wire_name, error.problem) from error.__cause__

    def _upcast_arguments(
        self, args: tuple[object, ...], kwargs: dict[str, object], version: int
    ) -> tuple[tuple[Any, ...], dict[str, Any]]:
        arguments: dict[str, Any] = {UNNAMED_ARGS_KEY: list(args), **kwargs} if args else kwargs
        for from_version in range(version, self.version):
            upcaster = self._upcasters.get(from_version)
            if upcaster is not None:
                arguments = self._run_upcaster(upcaster, arguments, from_version)
        return tuple(arguments.pop(UNNAMED_ARGS_KEY, ())), arguments

    def _run_upcaster(
        self, upcaster: Upcaster, arguments: dict[str, Any], from_version: int
    ) -> dict[str, Any]:
        try:
            return dict(upcaster(arguments))
        except Exception as error:
            raise WrongArguments(
                self.wire_name,
                f"the upcaster from version {from_version} raised {type(error).__name__}: {error}",
            ) from error

    def invoke(self, call: Call, ctx: JobContext, guard: TimeoutGuard | None = None) -> object:
        """Run the job function on this thread. Return its result, or let its exception propagate.

        The services of ``ctx`` stay open afterwards, unless the function is async. ``guard`` wraps
        only the job's own code, not the code that fills its parameters or closes its services.
        """
        return self._function.run(call.args, call.kwargs, ctx, guard)

    async def ainvoke(
        self, call: Call, ctx: JobContext, guard: TimeoutGuard | None = None
    ) -> object:
        """``invoke`` for async functions, in the event loop of the caller."""
        return await self._function.acall(call.args, call.kwargs, ctx, guard)


def _note_misplaced_option(error: WrongArguments, name: str) -> None:
    """Add advice to ``error`` if the unknown argument ``name`` looks like an enqueue option."""
    advice = api_suggestions.find_suggestion(name, api_suggestions.ENQUEUE_OPTION_SUGGESTIONS)
    if advice or name in OptionValues.__annotations__:
        suggestion = advice or f"pass {name}="
        error.add_note(f"Pass options to job.options(...).enqueue(...): {suggestion}")


def get_typed_arguments(job_type: JobType[Any, Any]) -> TypedArguments:
    """Return the converter of a job type's dataclasses, enums and models."""
    return TypedArguments(
        job_type,
        wire_name=job_type.wire_name,
        signature=job_type.parameters.signature,
        names=() if job_type.parameters.has_shifted_arguments else job_type.parameters.ordered,
        uses_annotations=job_type._takes_typed_values,  # noqa: SLF001 - not for users
    )


def is_redeclared_by_reload(new: JobType[Any, Any], old: object) -> bool:
    """Return whether ``new`` is ``old`` declared again by a reloaded module.

    In that case, both have the same function path and job name.
    """
    return (
        isinstance(old, JobType)
        and new is not old
        and (new.label, new.code_declaration.wire_name)
        == (old.label, old.code_declaration.wire_name)
    )


def _validate_declaration(declaration: Declaration, job_function: JobFunction) -> None:
    if declaration.atomic and job_function.is_async:
        raise InvalidDeclaration(
            f"{job_function.label} is async, so it cannot be atomic: Django's transactions belong "
            "to a thread; use a plain def, and async_to_sync to call async code"
        )
    key_sources: list[tuple[str, str | Callable[..., object] | None]] = [
        ("share", declaration.share),
        ("about", declaration.about),
    ]
    if callable(declaration.owner):
        key_sources.append(("owner", declaration.owner))
    key_sources += [("by", limit.by) for limit in limits_as_tuple(declaration.limit)]
    for name in declaration.secret:
        parameter = job_function.parameters.signature.parameters.get(name)
        if parameter is None or parameter.kind in {parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD}:
            meant = api_suggestions.find_meant_parameters(name, job_function.parameters.names)
            raise InvalidDeclaration(
                f"{job_function.label}: secret={name!r}: must be a named parameter of "
                f"{job_function.parameters.display_signature}"
                + (f"; pass secret={meant}" if meant else "")
            )
    for option, source in key_sources:
        if isinstance(source, str) and source in declaration.secret:
            raise InvalidDeclaration(
                f"{job_function.label}: {option}={source!r} would store a secret unencrypted"
            )
        if source is not None:
            job_function.parameters.check_key_source(option, source)
    unique_key = declaration.unique and declaration.unique.key
    _check_fixed_unique_key(unique_key, job_function)
    possible_callbacks = (unique_key, declaration.tags, *(source for _, source in key_sources))
    for callback in filter(callable, possible_callbacks):
        job_function.parameters.check_callback_signature(callback)


def _check_fixed_unique_key(key: object, job_function: JobFunction) -> None:
    """Refuse a fixed key that was probably meant to stand for a value among the arguments."""
    if not isinstance(key, str):
        return
    meant = api_suggestions.find_meant_parameters(key, job_function.parameters.names)
    if meant or api_suggestions.has_placeholder(key):
        names = meant or job_function.parameters.ordered[:1] or ["pk"]
        function = api_suggestions.spell_key_function(names, prefix=f"{job_function.label}:")
        raise InvalidDeclaration(
            f"{job_function.label}: unique={key!r} would be the same key for all jobs. For a key "
            f"per {' and '.join(names)}, pass unique={function}. For one shared key, pass "
            f"unique=lambda: {key!r}."
        )
