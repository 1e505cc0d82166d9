"""All public exceptions of Backwave extend ``BackwaveError``, except two.

::

    BackwaveError
    ├── UsageError                 fix the code that declares or enqueues the job
    │   ├── UnserializableValue    (TypeError) a value that cannot be stored
    │   ├── PayloadTooLarge        (ValueError) arguments, output or tags that are too large
    │   ├── WrongArguments         (TypeError) arguments that the job function does not take
    │   ├── InvalidOption          (ValueError) a wrong delay, priority, queue, tag, ...
    │   │   ├── KeyOfOtherJobType  a unique key that a job of another type has
    │   │   ├── KeyOfOtherOwner    a unique key that a job of another owner has
    │   │   └── InvalidOptionType  (TypeError) a wrong type in a retry policy
    │   ├── InvalidDeclaration     (TypeError) a decorator on something that cannot be a job
    │   ├── DuplicateWireName      (ValueError) two job types with the same job name
    │   ├── UnknownJobType         (LookupError) no job type has this job name
    │   ├── UnknownParent          (LookupError) a parent job that does not exist
    │   ├── InsideTransaction      something that cannot work inside ``transaction.atomic()``
    │   ├── WorkflowClosed         a step that was added after the ``with`` block
    │   ├── NotAnAncestor          (LookupError) a job that this one did not wait for
    │   ├── WorkflowGone           (LookupError) purged, rolled back or never saved
    │   └── JobGone                (LookupError) purged, rolled back or never saved
    ├── ConfigurationError         fix the settings
    ├── WaitTimeout                (TimeoutError) a job or an event took too long
    ├── JobFailed                  a job that you waited for did not succeed
    ├── JobExpired                 a job's deadline passed before it started
    ├── JobLost                    an attempt ended because its process died
    ├── JobCrashed                 an attempt killed its own process
    ├── UndecodablePayload         (ValueError) stored arguments that cannot be read
    ├── StoreError                 a database error
    │   ├── StoreUnavailable       a retry may help: lost connection, deadlock, lock timeout
    │   └── StoreBroken            a retry does not help
    └── AttemptSignal              raised by a job function to decide how its attempt ends
        ├── DelaySignal            the job runs again after a delay
        │   ├── RetryAfter
        │   └── Snooze
        └── GiveUp

``Cancelled`` and ``JobTimedOut`` extend ``BaseException`` instead. So ``except Exception`` in a job
function does not catch them, and the function stops.
"""

from collections.abc import Sequence
from uuid import UUID

from backwave_django.core.strings import quote_start


class BackwaveError(Exception):
    """The base class of Backwave's exceptions.

    >>> try:
    ...     backwave.enqueue("subtract")
    ... except backwave.BackwaveError as error:
    ...     print(type(error).__name__)
    UnknownJobType
    """


class UsageError(BackwaveError):
    """Your code uses Backwave incorrectly. The message says how to fix it.

    >>> try:
    ...     backwave.enqueue("add", 1)
    ... except backwave.UsageError as error:
    ...     print(type(error).__name__)
    WrongArguments
    """


class UnserializableValue(UsageError, TypeError):
    """A value that cannot be stored. ``path`` says where it is in the arguments.

    >>> add.enqueue(object(), 2)
    Traceback (most recent call last):
    UnserializableValue: argument 'x': a value of type object cannot be stored; ...
    """

    def __init__(self, path: str, problem: str, hint: str = "") -> None:
        super().__init__(f"{path}: {problem}" + (f"; {hint}" if hint else ""))
        self.path = path
        self.problem = problem
        self.hint = hint


class PayloadTooLarge(UsageError, ValueError):
    """Arguments, an output or tags are too large. ``size`` and ``cap`` are in bytes.

    Counting stops once the limit is passed, so the whole value may be larger than ``size``.

    >>> add.enqueue("x" * 2**21, "y")
    Traceback (most recent call last):
    PayloadTooLarge: the payload is 2,097,152 bytes or more, over the limit of 1,048,576: ...
    """

    def __init__(self, what: str, size: int, cap: int) -> None:
        super().__init__(
            f"{what} is {size:,} bytes or more, over the limit of {cap:,}: "
            "store the data elsewhere and pass a reference to it"
        )
        self.what = what
        self.size = size
        self.cap = cap


class WrongArguments(UsageError, TypeError):
    """The job function does not take these arguments.

    >>> add.enqueue(1)
    Traceback (most recent call last):
    WrongArguments: job 'add': missing a required argument: 'y'; it takes (x, y)
    """

    def __init__(self, wire_name: str, problem: str) -> None:
        super().__init__(f"job {wire_name!r}: {problem}")
        self.wire_name = wire_name
        self.problem = problem


class InvalidOption(UsageError, ValueError):
    """An option has an invalid value. ``hint`` says which values are valid.

    >>> add.options(priority=500)
    Traceback (most recent call last):
    InvalidOption: priority=500: must be an integer from -100 to 100
    """

    def __init__(self, option: str, value: object, hint: str) -> None:
        super().__init__(f"{option}={quote_start(value)}: {hint}")
        self.option = option
        self.value = value
        self.hint = hint


class InvalidOptionType(InvalidOption, TypeError):
    """An option does not exist, or has a value of the wrong type."""


class KeyOfOtherJobType(InvalidOption):
    """An enqueue would drop or replace a job, because two job types have the same unique key."""


class KeyOfOtherOwner(InvalidOption):
    """An enqueue would tie one owner's work to a job that may be cancelled with another owner."""


class InvalidDeclaration(UsageError, TypeError):
    """A decorator was used on something that cannot be a job type.

    >>> @backwave.job("count")
    ... def count():
    ...     yield 1
    Traceback (most recent call last):
    InvalidDeclaration: count is a generator, and calling it runs nothing: ...
    """


class DuplicateWireName(UsageError, ValueError):
    """Two job types have the same job name.

    >>> @backwave.job("add")
    ... def add_again(): ...
    Traceback (most recent call last):
    DuplicateWireName: job name 'add' is declared by ...
    """

    def __init__(self, wire_name: str, first: str, second: str) -> None:
        super().__init__(
            f"job name {wire_name!r} is declared by {first} and by {second}: give one of them a "
            'different name, such as @backwave.job("app.other_name")'
        )
        self.wire_name = wire_name


class UnknownJobType(UsageError, LookupError):
    """No job type is registered under this job name.

    >>> backwave.enqueue("ad", 1, 2)
    Traceback (most recent call last):
    UnknownJobType: no job type is registered as 'ad'; did you mean 'add'?
    """

    def __init__(self, wire_name: str, known: Sequence[str] = (), *, in_pump: bool = False) -> None:
        declare = (
            "declare it in the jobs or tasks module of an installed app, or import its module there"
        )
        if known:
            hint = f"; did you mean {' or '.join(map(repr, known))}?"
        elif in_pump:
            hint = (
                f": if it is new, restart the pump, or use runpumps --reload; otherwise {declare}"
            )
        else:
            hint = f": {declare}"
        super().__init__(f"no job type is registered as {quote_start(wire_name)}{hint}")
        self.wire_name = wire_name


class UnknownParent(UsageError, LookupError):
    """A new job depends on a parent job that does not exist.

    >>> add.options(after="01900000-0000-7000-8000-000000000000").enqueue(1, 2)
    Traceback (most recent call last):
    UnknownParent: parent jobs do not exist: ...
    """

    def __init__(self, missing: Sequence[UUID]) -> None:
        super().__init__("parent jobs do not exist: " + ", ".join(map(str, missing)))
        self.missing = tuple(missing)


class InsideTransaction(UsageError):
    """A call that cannot work in a transaction was made inside ``transaction.atomic()``.

    >>> from django.db import transaction
    >>> @backwave.job("nap")
    ... @transaction.atomic
    ... def nap():
    ...     backwave.current().snooze("night", 3600)
    >>> handle = nap.options(max_attempts=1).enqueue().wait(5)
    >>> failure = handle.history().attempts[0].failure
    >>> failure and failure.error_class
    'backwave_django.core.errors.InsideTransaction'
    """


class WorkflowClosed(UsageError):
    """A step was added outside the workflow's ``with`` block, or the block was used twice.

    >>> backwave.workflow("sums").add(add, 1, 2)
    Traceback (most recent call last):
    WorkflowClosed: <workflow 'sums' ...> only accepts steps inside its `with` block
    """


class NotAnAncestor(UsageError, LookupError):
    """A job function asked for the output of a job that it did not wait for.

    >>> @backwave.job("peek")
    ... def peek():
    ...     return backwave.current().output_of(add)
    >>> peek()
    Traceback (most recent call last):
    NotAnAncestor: peek was called directly, so it has no ancestors: ...
    """


class WorkflowGone(UsageError, LookupError):
    """The workflow does not exist: it was purged, rolled back or never saved.

    >>> backwave.WorkflowHandle("01900000-0000-7000-8000-000000000000").refresh()
    Traceback (most recent call last):
    WorkflowGone: workflow ... does not exist: it was purged, rolled back or never saved
    """

    def __init__(self, workflow_id: UUID) -> None:
        super().__init__(
            f"workflow {workflow_id} does not exist: it was purged, rolled back or never saved"
        )
        self.workflow_id = workflow_id


class JobGone(UsageError, LookupError):
    """The job does not exist: it was purged, rolled back or never saved.

    >>> backwave.JobHandle("01900000-0000-7000-8000-000000000000").refresh()
    Traceback (most recent call last):
    JobGone: job ... does not exist: it was purged, rolled back or never saved
    """

    def __init__(self, job_id: UUID) -> None:
        super().__init__(f"job {job_id} does not exist: it was purged, rolled back or never saved")
        self.job_id = job_id


class ConfigurationError(BackwaveError):
    """``settings.BACKWAVE`` is not valid. The message says what to set.

    >>> from backwave_django.web import with_pumps
    >>> with_pumps(lambda environ, start_response: [], groups=["night"])
    Traceback (most recent call last):
    ConfigurationError: There is no group 'night'. ...
    """

    def __init__(self, problem: str, hint: str = "") -> None:
        super().__init__(f"{problem} {hint}".rstrip())
        self.problem = problem
        self.hint = hint


class WaitTimeout(BackwaveError, TimeoutError):
    """The job did not finish, or the event did not arrive, within the timeout.

    From a handle's ``wait``, the message also says why the job has not finished.

    >>> add.options(delay=60).enqueue(1, 2).wait(5)
    Traceback (most recent call last):
    WaitTimeout: job ... has not finished after 5 s: it is scheduled. The job is due ...
    """


class JobFailed(BackwaveError):
    """A job that you waited for has finished without success.

    You passed ``raises=True``, or have read the job's ``output`` without reading its state.

    ``job_id`` is that job's ID, or its workflow's if the job has been deleted. The message has its
    state and its last error.

    >>> divide.enqueue(1, 0).wait(5, raises=True)
    Traceback (most recent call last):
    JobFailed: job ... (divide) is dead_lettered: ...ZeroDivisionError: division by zero
    """

    job_id: UUID


class JobExpired(BackwaveError):
    """The deadline passed before the job started. Shown in results, and never raised.

    >>> handle = backwave.job_of(double).options(queue="default", deadline=60).enqueue(1)
    >>> backwave.QueueHandle("default").pause(actor="maria")
    >>> attempts = harness.advance(minutes=5)
    >>> double.get_result(str(handle.id)).errors[0].exception_class.__name__
    'JobExpired'
    """


class JobLost(BackwaveError):
    """The attempt ended because its process died. Shown in results, and never raised.

    >>> result = double.enqueue(1)
    >>> started, attempts = harness.crash_pump(), harness.advance(minutes=5)
    >>> result.refresh()
    >>> [each.exception_class.__name__ for each in result.errors]
    ['JobLost']
    """


class JobCrashed(BackwaveError):
    """The attempt killed its own process. Shown in results, and never raised.

    >>> def has_crashed(result):  # a TaskResult of Django's tasks
    ...     return any(each.exception_class is backwave.JobCrashed for each in result.errors)
    >>> has_crashed(double.enqueue(1))
    False
    """


class UndecodablePayload(BackwaveError, ValueError):
    """Stored arguments or outputs cannot be read. The message says why."""

    def __init__(self, problem: str) -> None:
        super().__init__(problem)
        self.problem = problem


class ValueDoesNotFit(UndecodablePayload):
    """A stored value does not fit its class as this process knows it."""


class StoreError(BackwaveError):
    """The database did not complete an operation.

    >>> try:
    ...     handle = add.enqueue(1, 2)
    ... except backwave.StoreError as error:
    ...     print(f"The database refused the job: {error}")
    """


class StoreUnavailable(StoreError):
    """A database error that a retry may fix. Nothing changed, or the response was lost.

    >>> try:
    ...     handle = add.options(unique="sum 1", if_duplicate="allow").enqueue(1, 2)
    ... except backwave.StoreUnavailable:
    ...     print("Try again. The unique key prevents a second job.")
    """


class StoreBroken(StoreError):
    """A database error that a retry does not fix, such as a missing table."""


class JobTimedOut(BaseException):
    """Raised once in a job function with ``timeout_mode="raise"`` when its timeout has passed.

    You can catch it to clean up, but the attempt has failed anyway: raise it again. ``except
    Exception`` does not catch this exception.

    >>> @backwave.job("render", timeout=60, timeout_mode="raise", give_up_on=backwave.JobTimedOut)
    ... def render(): ...
    >>> render.retries(backwave.JobTimedOut)
    False
    """

    def __init__(self, message: str = "the attempt exceeded its timeout") -> None:
        super().__init__(message)
