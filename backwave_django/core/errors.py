"""All exceptions of Backwave extend ``BackwaveError``, except two.

::

    BackwaveError
    ├── UsageError                 fix the code that declares or enqueues the job
    │   ├── UnserializableValue    (TypeError) a value that cannot be stored
    │   ├── PayloadTooLarge        (ValueError) arguments, output or tags that are too large
    │   ├── WrongArguments         (TypeError) arguments that the job function does not take
    │   ├── InvalidOption          (ValueError) a wrong delay, priority, queue, tag, ...
    │   │   └── InvalidOptionType  (TypeError) a wrong type in a retry policy
    │   ├── InvalidDeclaration     (TypeError) a decorator on something that cannot be a job
    │   ├── DuplicateWireName      (ValueError) two job types with the same wire name
    │   ├── UnknownJobType         (LookupError) no job type has this wire name
    │   ├── UnknownParent          (LookupError) a parent job that does not exist
    │   ├── InsideTransaction      something that cannot work inside ``transaction.atomic()``
    │   ├── WorkflowClosed         a step that was added after the ``with`` block
    │   ├── NotAnAncestor          (LookupError) a job that this one did not wait for
    │   ├── WorkflowGone           (LookupError) purged, rolled back or never saved
    │   └── JobGone                (LookupError) purged, rolled back or never saved
    ├── ConfigurationError         fix the settings
    ├── WaitTimeout                (TimeoutError) a job or an event took too long
    ├── JobExpired                 a job's deadline passed before it started
    ├── JobLost                    an attempt ended because its process died
    ├── JobCrashed                 an attempt killed its own process
    ├── UndecodablePayload         (ValueError) stored arguments that cannot be read
    ├── StoreError                 a database error
    │   ├── StoreUnavailable       a retry may help: lost connection, deadlock, lock timeout
    │   └── StoreBroken            a retry does not help
    └── AttemptSignal              raised by a job function to decide how its attempt ends
        ├── RetryAfter
        ├── Snooze
        └── GiveUp

``Cancelled`` and ``JobTimedOut`` extend ``BaseException`` instead. So ``except Exception`` in a job
function does not catch them, and the function stops.
"""

from __future__ import annotations

from collections.abc import Sequence
from uuid import UUID


class BackwaveError(Exception):
    """The base class of the exceptions of Backwave."""


class UsageError(BackwaveError):
    """Your code uses Backwave in a wrong way. The message says how to fix it."""


class UnserializableValue(UsageError, TypeError):
    """A value that cannot be stored. ``path`` says where it is in the arguments."""

    def __init__(self, path: str, problem: str, hint: str = "") -> None:
        super().__init__(f"{path}: {problem}" + (f"; {hint}" if hint else ""))
        self.path = path
        self.problem = problem
        self.hint = hint


class PayloadTooLarge(UsageError, ValueError):
    """Arguments, an output or tags are too large. ``size`` and ``cap`` are in bytes.

    Counting stops once the limit is passed, so the whole value may be larger than ``size``.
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
    """The job function does not take these arguments."""

    def __init__(self, wire_name: str, problem: str) -> None:
        super().__init__(f"job {wire_name!r}: {problem}")
        self.wire_name = wire_name
        self.problem = problem


class InvalidOption(UsageError, ValueError):
    """An option has a value that is not valid. ``hint`` says which values are."""

    def __init__(self, option: str, value: object, hint: str) -> None:
        super().__init__(f"{option}={value!r}: {hint}")
        self.option = option
        self.value = value
        self.hint = hint


class InvalidOptionType(InvalidOption, TypeError):
    """An option does not exist, or has a value of the wrong type."""


class InvalidDeclaration(UsageError, TypeError):
    """A decorator was used on something that cannot be a job type."""


class DuplicateWireName(UsageError, ValueError):
    """Two job types have the same wire name."""

    def __init__(self, wire_name: str, first: str, second: str) -> None:
        super().__init__(
            f"wire name {wire_name!r} is declared by {first} and by {second}: "
            'give one of them another name, @backwave.job("app.other_name")'
        )
        self.wire_name = wire_name


class UnknownJobType(UsageError, LookupError):
    """No job type is registered under this wire name."""

    def __init__(self, wire_name: str, known: Sequence[str] = ()) -> None:
        hint = (
            f"; did you mean {' or '.join(map(repr, known))}?"
            if known
            else ": declare it in the jobs or tasks module of an installed app, or import its "
            "module there"
        )
        super().__init__(f"no job type is registered as {wire_name!r}{hint}")
        self.wire_name = wire_name


class UnknownParent(UsageError, LookupError):
    """A job was to wait for a parent that does not exist."""

    def __init__(self, missing: Sequence[UUID]) -> None:
        super().__init__("parent jobs do not exist: " + ", ".join(map(str, missing)))
        self.missing = tuple(missing)


class InsideTransaction(UsageError):
    """Something was used that cannot work inside ``transaction.atomic()``."""


class WorkflowClosed(UsageError):
    """A step was added outside the workflow's ``with`` block, or the block was used twice."""


class NotAnAncestor(UsageError, LookupError):
    """A job function asked for the output of a job that it did not wait for."""


class WorkflowGone(UsageError, LookupError):
    """The workflow does not exist: purged, rolled back or never saved."""

    def __init__(self, workflow_id: UUID) -> None:
        super().__init__(
            f"workflow {workflow_id} does not exist: purged, rolled back or never saved"
        )
        self.workflow_id = workflow_id


class JobGone(UsageError, LookupError):
    """The job does not exist: purged, rolled back or never saved."""

    def __init__(self, job_id: UUID) -> None:
        super().__init__(f"job {job_id} does not exist: purged, rolled back or never saved")
        self.job_id = job_id


class ConfigurationError(BackwaveError):
    """``settings.BACKWAVE`` is not valid. The message says what to set."""

    def __init__(self, problem: str, hint: str = "") -> None:
        super().__init__(f"{problem} {hint}".rstrip())
        self.problem = problem
        self.hint = hint


class WaitTimeout(BackwaveError, TimeoutError):
    """The job did not end, or the event did not come, in the given time."""


class JobExpired(BackwaveError):
    """The deadline passed before the job started. Shown in results, and never raised."""


class JobLost(BackwaveError):
    """The attempt ended because its process died. Shown in results, and never raised."""


class JobCrashed(BackwaveError):
    """The attempt killed its own process. Shown in results, and never raised."""


class UndecodablePayload(BackwaveError, ValueError):
    """Stored arguments or outputs cannot be read. The message says why."""

    def __init__(self, problem: str) -> None:
        super().__init__(problem)
        self.problem = problem


class StoreError(BackwaveError):
    """The database did not complete an operation."""


class StoreUnavailable(StoreError):
    """A database error that a retry may fix. Nothing changed, or the answer was lost."""


class StoreBroken(StoreError):
    """A database error that a retry does not fix, such as a missing table."""


class JobTimedOut(BaseException):
    """Raised once in a job function with ``timeout_mode="raise"`` when its timeout has passed.

    You can catch it to clean up, but the attempt has failed anyway: raise it again. ``except
    Exception`` does not catch this exception.
    """

    def __init__(self, message: str = "the attempt exceeded its timeout") -> None:
        super().__init__(message)
