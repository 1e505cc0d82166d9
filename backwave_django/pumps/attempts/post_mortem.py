"""``runpumps --pdb``: the debugger that opens where a job has raised.

It runs on a thread of the attempt, before the failure is recorded. So the pump keeps renewing the
lease, and queries at the prompt have the job's tenant and other context.
"""

import sys
from traceback import walk_tb
lazy import pdb

from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.signals import AttemptSignal, Cancelled, CannotReplay, Suspended
from backwave_django.core.strings import escape_control_chars
from backwave_django.logs import SafeLogger
from backwave_django.pumps.exception_groups import iter_leaf_exceptions
from backwave_django.pumps.reporting.tracebacks import failure_from_exception

logger = SafeLogger("backwave.pump")


def is_worth_debugging(error: BaseException) -> bool:
    """Return whether ``error`` is a real error, unlike ``Snooze`` or a debugger's ``quit``."""
    modules = {frame.f_globals.get("__name__") for frame, _line in walk_tb(error.__traceback__)}
    # ``bdb`` is the debugger's module, so a frame of it means that the user has quit.
    # ``CannotReplay`` is an ``AttemptSignal`` too, but it reports a mistake in the job.
    return "bdb" not in modules and any(
        isinstance(exception, CannotReplay)
        or not isinstance(exception, AttemptSignal | Cancelled | Suspended)
        for exception in iter_leaf_exceptions(error)
    )


def debug_failure(error: BaseException, job: LeasedJob) -> None:
    """Show ``error``, and run the debugger until the user leaves it. Raises nothing."""
    # The traceback of a task group ends in asyncio, not in the task that has raised.
    culprit = next(filter(is_worth_debugging, iter_leaf_exceptions(error)), error)
    culprit = culprit if culprit.__traceback__ else error
    lines = [
        *failure_from_exception(error, job).traceback.splitlines(),
        f"Debugging job {job.job_id} ({job.wire_name}). Type c to let the attempt fail.",
    ]
    try:
        sys.stdout.writelines(f"{escape_control_chars(line)}\n" for line in lines)
        # Given the exception and not its traceback, the "exceptions" command reaches the causes.
        pdb.post_mortem(culprit)  # type: ignore[arg-type]  # the stubs allow only a traceback
    except (Exception, SystemExit) as problem:  # The user can run any code at the prompt.
        logger.warning("the debugger ended with %r", problem)
