"""The ``@backwave.job`` decorator."""

from collections.abc import Callable
from typing import Any, Protocol, Unpack, overload

from backwave_django.core.errors import InvalidDeclaration
from backwave_django.jobs.declare.job_type import Declaration, JobType
from backwave_django.jobs.declare.options import JobOptions, build_declaration
from backwave_django.jobs.declare.registry import registry


class Runnable[**P, R](Protocol):
    """An instance of a job class: any object with a ``run`` method."""

    def run(self, *args: P.args, **kwargs: P.kwargs) -> R:
        """Run the job function."""


class JobDecorator(Protocol):
    """The decorator that ``@backwave.job(...)`` returns."""

    @overload
    def __call__[**P, R](self, body: type[Runnable[P, R]], /) -> JobType[P, R]: ...
    @overload
    def __call__[**P, R](self, body: Callable[P, R], /) -> JobType[P, R]: ...


@overload
def job[**P, R](body: type[Runnable[P, R]], /) -> JobType[P, R]: ...
@overload
def job[**P, R](body: Callable[P, R], /) -> JobType[P, R]: ...
@overload
def job(wire_name: str | None = None, /, **options: Unpack[JobOptions]) -> JobDecorator: ...
def job(name_or_body: Any = None, /, **options: Any) -> Any:
    """Declare a job type: a function, an async function, or a class with a ``run`` method.

    Use it as ``@job``, or with a name and options. Without a name, the job type is called
    ``app_label.function_name``. Durations are a ``timedelta`` or a number of seconds.

    * ``queue`` and ``priority`` (-100 to 100, higher runs first) are the defaults for its jobs.
    * ``retry`` sets the number of attempts and the exponential backoff between them. See ``Retry``.
    * ``retry_on`` retries only these exceptions. ``give_up_on`` retries all except these. A timeout
      counts as ``JobTimedOut``.
    * ``retry_delay`` is a function that takes the attempt number and the exception. It returns the
      delay before the next attempt, or ``None`` to use the backoff from ``retry``.
    * ``timeout`` is how long an attempt may run. After that, the attempt fails and the function is
      asked to stop. ``timeout_mode="raise"`` also raises ``JobTimedOut`` in it. An async function
      is always cancelled. ``timeout_mode="kill"`` is a hard limit: the job gets its own process,
      which is killed at the timeout, with any programs that it has started.
    * ``limit`` sets a concurrency limit, a rate limit or both. Pass a ``Limit``, or a list of them.
    * ``share`` provides fairness: jobs of different tenants, customers or hosts take turns. Pass
      the name of a parameter, or a function that returns the share for the arguments of a job.
    * ``aliases`` are earlier names of the job type, under which jobs may still be waiting.
    * ``tags`` are added to each job: a dict, or a function of the arguments that returns one.
    * ``about`` is a function of the arguments that returns the row that the job is about, such as
      ``Order(pk=order_id)``, or a string. You can then find the job by that row or string. The
      name of a parameter stands for its value as a string, which names no row.
    * ``owner`` is a function of the arguments that returns whose work a job is, such as
      ``Customer(pk=customer_id)``, or else ``NOBODY`` for shared work. Without it, jobs inherit
      their owner. With ``even_if_closed=True``, they run even if that owner is closed.
    * ``unique`` deduplicates jobs by a unique key: a function of the arguments that returns a
      string or ``None``, or one fixed string for all jobs.
    * ``if_duplicate`` says what an enqueue does if its key is taken. ``unique`` needs it, unless
      there is ``debounce``. ``"allow"`` drops the new job while the other is unfinished,
      ``"allow_after_failure"`` also after a success, and ``"reject"`` after any end. With
      ``"wait"``, the jobs run in order. With ``"supersede"``, a new job cancels the older ones.
    * ``debounce`` turns a burst of enqueues under one key into one job with the last arguments. The
      job is due this long after the last enqueue, and at most ``max_wait`` after the first.
    * ``secret`` names the parameters whose arguments are stored encrypted, with ``SECRET_KEYS``.
    * ``version`` is the version of the arguments, starting at 1. See ``JobType.upcast``.
    * ``schedulable=True`` lets people run the job type in the admin, now or on a schedule.
    * ``batch`` lets one call serve many jobs, by joining their lists of items. See ``Batch``.
    * ``retention`` says how long finished jobs are kept, as in ``{"SUCCEEDED": "1 hour"}``. It
      takes the same values as a group's ``RETENTION``, so ``None`` keeps them forever.
    * ``atomic=True`` commits the function's writes and the job's success in one transaction.
    * ``at_most_once=True`` never restarts a job whose function may already have started, unless it
      raised ``Snooze``, ``RetryAfter`` or an exception listed in ``retry_on``.
    * ``own_process=True`` runs each attempt in its own process, which a timeout can kill whatever
      the code is doing. ``memory_limit`` is the number of bytes by which that process may grow.

    A function for ``unique``, ``about``, ``owner``, ``tags``, ``share`` or a limit's ``by`` gets
    the job's arguments by name. If its parameter names differ from the job's, it gets them by
    position.

    A share is a string, an integer or a UUID. Shares span job types and have no weights. The jobs
    without a share together form one more.

    Raises ``InvalidDeclaration``, ``InvalidOption`` or ``DuplicateWireName``.

    >>> @backwave.job("orders.greet", priority=10)
    ... def greet(name):
    ...     return f"Hello, {name}"
    >>> greet.enqueue("Ada").wait(5).output
    'Hello, Ada'
    """
    if name_or_body is None or isinstance(name_or_body, str):
        declaration = build_declaration(name_or_body, **options)
        return lambda body: _register_job_type(body, declaration)
    if options:
        raise InvalidDeclaration("options need the form @backwave.job(name, option=...)")
    return _register_job_type(name_or_body, Declaration())


def _register_job_type(body: Any, declaration: Declaration) -> JobType[Any, Any]:
    job_type: JobType[Any, Any] = JobType(body, declaration)
    registry.add(job_type)
    return job_type
