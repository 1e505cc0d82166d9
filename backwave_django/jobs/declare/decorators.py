"""The ``@backwave.job`` decorator, and the validation of its options."""

from __future__ import annotations

from collections.abc import Callable
from typing import (
    TYPE_CHECKING,
    Any,
    Literal,
    ParamSpec,
    Protocol,
    TypeAlias,
    TypeVar,
    overload,
)

from backwave_django.core.errors import InvalidDeclaration, InvalidOption
from backwave_django.jobs.declare.job_type import Declaration, JobType, TimeoutMode
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.enqueue.limits import Limit
from backwave_django.jobs.enqueue.options import check_priority, check_timeout, unique_rule
from backwave_django.jobs.tags import validate_tags
from backwave_django.jobs.validators import (
    check_exceptions,
    check_queue,
    check_retry,
    check_wire_name,
)

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from backwave_django.core.durations import Duration
    from backwave_django.core.jobs.job import IfDuplicate
    from backwave_django.core.jobs.retries import Retry
    from backwave_django.jobs.declare.job_type import RetryDelay
    from backwave_django.jobs.enqueue.about import AboutFunction
    from backwave_django.jobs.enqueue.shares import Share
    from backwave_django.jobs.tags import TagValue

    Exceptions: TypeAlias = type[BaseException] | Sequence[type[BaseException]]

P = ParamSpec("P")
R = TypeVar("R")
R_co = TypeVar("R_co", covariant=True)


class Runnable(Protocol[P, R_co]):
    """An instance of a job class."""

    def run(self, *args: P.args, **kwargs: P.kwargs) -> R_co:
        """Run the job function."""
        ...


class JobDecorator(Protocol):
    """The decorator that ``@backwave.job(...)`` returns."""

    @overload
    def __call__(self, body: type[Runnable[P, R]], /) -> JobType[P, R]: ...
    @overload
    def __call__(self, body: Callable[P, R], /) -> JobType[P, R]: ...


@overload
def job(body: type[Runnable[P, R]], /) -> JobType[P, R]: ...
@overload
def job(body: Callable[P, R], /) -> JobType[P, R]: ...
@overload
def job(
    wire_name: str | None = None,
    /,
    *,
    queue: str = "default",
    priority: int = 0,
    retry: Retry | None = None,
    retry_on: Exceptions | None = None,
    give_up_on: Exceptions = (),
    retry_delay: RetryDelay | None = None,
    timeout: Duration | None = None,
    timeout_mode: TimeoutMode | Literal["signal", "raise"] = "signal",
    limit: Limit | None = None,
    share: Share | None = None,
    aliases: Sequence[str] = (),
    tags: Mapping[str, TagValue] | None = None,
    version: int | None = None,
    schedulable: bool = False,
    atomic: bool = False,
    at_most_once: bool = False,
    own_process: bool = False,
    memory_limit: int | None = None,
    about: AboutFunction | None = None,
    unique: str | Callable[..., str | None] | None = None,
    if_duplicate: IfDuplicate | str | None = None,
    debounce: Duration | None = None,
    max_wait: Duration | None = None,
    secret: str | Sequence[str] = (),
) -> JobDecorator: ...
def job(subject: Any = None, /, **options: Any) -> Any:
    """Declare a job type: a function, an async function, or a class with a ``run`` method.

    Use it as ``@job``, or with a name and options. Without a name, the job type gets the names of
    its app and its function. Durations are a ``timedelta`` or a number of seconds.

    * ``queue`` and ``priority`` (-100 to 100, high first) apply unless an enqueue sets others.
    * ``retry`` says how often and when a failed attempt is tried again. See ``Retry``.
    * ``retry_on`` retries only these exceptions. ``give_up_on`` retries all except these. A timeout
      counts as ``JobTimedOut``.
    * ``retry_delay`` is a function of the attempt's number and the exception. It returns how long
      to wait, or ``None`` to wait as ``retry`` says.
    * ``timeout`` is how long an attempt may take. After that, the attempt has failed and the
      function gets a stop request. ``timeout_mode="raise"`` also raises ``JobTimedOut`` in it. An
      async function is always cancelled.
    * ``limit`` restricts how many jobs run at the same time or start in a period. See ``Limit``.
    * ``share`` lets jobs of different tenants, customers or hosts take turns. Pass the name of a
      parameter, or a function that returns the share for the arguments of a job.
    * ``aliases`` are earlier names of the job type, under which jobs may still be waiting.
    * ``tags`` are added to each job.
    * ``about`` is a function of the arguments. It returns the row that the job is about, such as
      ``Order(pk=order_id)``, or a text. People find the job from there.
    * ``unique`` is the unique key of each job: a text, or a function of the arguments that returns
      one or ``None``. With ``if_duplicate="wait"``, the jobs of one key run in order.
    * ``debounce`` turns a burst of enqueues under one key into one job with the last arguments. The
      job is due this long after the last enqueue, and at most ``max_wait`` after the first.
    * ``secret`` names the parameters whose arguments are stored encrypted, with ``SECRET_KEYS``.
    * ``version`` is the version of the arguments, from 1. See ``JobType.upcast``.
    * ``schedulable=True`` lets people run the job type in the admin, now or on a schedule.
    * ``atomic=True`` commits what the function writes together with its success, or not at all.
    * ``at_most_once=True`` never starts a job again whose function may have begun, unless it raised
      ``Snooze``, ``RetryAfter`` or an exception of ``retry_on``.
    * ``own_process=True`` runs each attempt in a process of its own, which a timeout can end
      whatever the code does. ``memory_limit`` is how many bytes an attempt may add to it.

    Raises ``InvalidDeclaration``, ``InvalidOption`` or ``DuplicateWireName``.
    """
    if subject is None or isinstance(subject, str):
        declaration = build_declaration(subject, **options)
        return lambda body: _declare(body, declaration)
    if options:
        raise InvalidDeclaration("options need the form @backwave.job(name, option=...)")
    return _declare(subject, Declaration())


def _declare(body: Any, declaration: Declaration) -> JobType[Any, Any]:
    declared: JobType[Any, Any] = JobType(body, declaration)
    registry.add(declared)
    return declared


def build_declaration(
    wire_name: str | None,
    *,
    queue: str = "default",
    priority: int = 0,
    retry: Retry | None = None,
    retry_on: Exceptions | None = None,
    give_up_on: Exceptions = (),
    retry_delay: RetryDelay | None = None,
    timeout: Duration | None = None,
    timeout_mode: str = "signal",
    limit: Limit | None = None,
    share: Share | None = None,
    aliases: Sequence[str] = (),
    tags: Mapping[str, TagValue] | None = None,
    version: int | None = None,
    schedulable: bool = False,
    atomic: bool = False,
    at_most_once: bool = False,
    own_process: bool = False,
    memory_limit: int | None = None,
    about: AboutFunction | None = None,
    unique: str | Callable[..., str | None] | None = None,
    if_duplicate: IfDuplicate | str | None = None,
    debounce: Duration | None = None,
    max_wait: Duration | None = None,
    secret: str | Sequence[str] = (),
) -> Declaration:
    """Validate the options of ``job`` and return a declaration. Raises ``InvalidOption``."""
    if retry_delay is not None and not callable(retry_delay):
        raise InvalidOption("retry_delay", retry_delay, "must be a function(attempt, error)")
    if limit is not None and not isinstance(limit, Limit):
        raise InvalidOption("limit", limit, "must be a backwave.Limit(key, number)")
    return Declaration(
        wire_name=None if wire_name is None else check_wire_name(wire_name),
        aliases=_aliases(aliases),
        queue=check_queue(queue),
        priority=check_priority(priority),
        retry=None if retry is None else check_retry(retry),
        retry_on=_retry_on(retry_on, retry=retry, at_most_once=at_most_once),
        give_up_on=check_exceptions("give_up_on", give_up_on),
        retry_delay=retry_delay,
        timeout=None if timeout is None else check_timeout(timeout),
        timeout_mode=_timeout_mode(timeout_mode),
        limit=limit,
        share=share,
        tags=validate_tags(tags or {}),
        version=_version(version),
        schedulable=_flag("schedulable", schedulable),
        atomic=_flag("atomic", atomic),
        at_most_once=at_most_once,
        own_process=_flag("own_process", own_process),
        memory_limit=_memory_limit(memory_limit, own_process=own_process),
        about=_about(about),
        secret=_secret(secret),
        unique=unique_rule(unique, if_duplicate=if_duplicate, debounce=debounce, max_wait=max_wait),
    )


def _retry_on(
    retry_on: object, *, retry: object, at_most_once: object
) -> tuple[type[BaseException], ...] | None:
    if _flag("at_most_once", at_most_once) and retry_on is None:
        if retry is not None:
            raise InvalidOption(
                "retry", retry, "has no effect with at_most_once: pass retry_on, or remove it"
            )
        return ()
    return None if retry_on is None else check_exceptions("retry_on", retry_on)


def _aliases(aliases: object) -> tuple[str, ...]:
    if isinstance(aliases, list | tuple):
        return tuple(check_wire_name(alias) for alias in aliases)
    raise InvalidOption(
        "aliases", aliases, 'must be a tuple of wire names, such as ("orders.charge_card",)'
    )


def _timeout_mode(mode: object) -> TimeoutMode:
    if not isinstance(mode, str) or mode not in {each.value for each in TimeoutMode}:
        raise InvalidOption("timeout_mode", mode, "must be 'signal' or 'raise'")
    return TimeoutMode(mode)


def _flag(option: str, value: object) -> bool:
    if isinstance(value, bool):
        return value
    raise InvalidOption(option, value, "must be True or False")


def _memory_limit(limit: object, *, own_process: bool) -> int | None:
    if limit is None:
        return None
    if type(limit) is not int or not 1 <= limit < 2**63:
        raise InvalidOption("memory_limit", limit, "must be a number of bytes, such as 512 * 2**20")
    if not own_process:
        raise InvalidOption("memory_limit", limit, "needs own_process=True: pass both")
    return limit


def _about(about: object) -> AboutFunction | None:
    if about is None or callable(about):
        return about
    hint = "must be a function of the arguments: lambda order_id: Order(pk=order_id)"
    raise InvalidOption("about", about, hint)


def _secret(names: object) -> tuple[str, ...]:
    listed = (names,) if isinstance(names, str) else names
    if isinstance(listed, list | tuple | set) and all(isinstance(name, str) for name in listed):
        return tuple(listed)
    raise InvalidOption("secret", names, 'must be names of parameters, such as ["token"]')


def _version(version: object) -> int | None:
    if version is None or (type(version) is int and 1 <= version < 2**31):
        return version
    raise InvalidOption("version", version, "must be a whole number, 1 or more")
