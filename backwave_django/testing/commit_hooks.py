"""``on_commit`` callbacks and row locks inside a ``TestCase``, whose transaction never commits.

Django would never run those callbacks there, so the harness runs them with ``OnCommitEmulator``.
A *step* here is a remembered call, and an *atomic step* one made by ``ctx.remember_atomic``. A
``wrapper`` is one of Django's database connections.
"""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from functools import partial, update_wrapper
from typing import Any, NamedTuple

from django.db import connections
from django.db.transaction import TransactionManagementError
lazy from django.db.backends.base.base import BaseDatabaseWrapper

from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.enqueue.commit_callbacks import Callback, OpenContext, bind_callback
from backwave_django.jobs.runtime.context import JobContext, current, set_current_context
from backwave_django.jobs.runtime.remembered_calls import current_remembered_call, is_in_atomic_step
from backwave_django.jobs.runtime.testcases import is_only_in_testcase_transaction


class _RunOnceCallback:
    """A callback that runs once, although ``captureOnCommitCallbacks`` may call it too.

    It runs later than in a worker, so it remembers in which job and what kind of step it was
    registered. To a test that captures it, it has the attributes of the function that it wraps.
    """

    def __init__(self, function: Callable[[], object]) -> None:
        self.function = function
        self.has_run = False
        self.is_from_step = current_remembered_call.get() is not None
        self.is_from_atomic_step = is_in_atomic_step.get()
        self.job_context = _find_context_at_commit()
        #: Returns the context manager in which the callback runs; see
        #: ``wrap_pending_outside_steps``.
        self.open_context: Callable[[], AbstractContextManager[object]] = nullcontext
        update_wrapper(self, function, updated=())

    def __call__(self) -> object:
        if self.has_run:
            return None
        self.has_run = True
        in_job = set_current_context(self.job_context) if self.job_context else nullcontext()
        with in_job, self.open_context():
            return self.function()

    def __getattr__(self, name: str) -> Any:
        return getattr(self.function, name)


@bind_callback.register
def _bind_run_once_callback(callback: _RunOnceCallback, open_context: OpenContext) -> Callback:
    """Give a callback the context of an ``owned_by`` block.

    This wraps only the inner function, because the emulator finds its callbacks by their class.
    """
    callback.function = bind_callback(callback.function, open_context)
    return callback


class CallbackError(NamedTuple):
    """The exception of an ``on_commit`` callback.

    If an atomic step has registered the callback, the exception does not fail the job.
    """

    error: Exception
    is_from_atomic_step: bool


class OnCommitEmulator:
    """Runs ``on_commit`` callbacks inside a ``TestCase``, whose transaction never commits."""

    def __init__(self) -> None:
        self._connections: list[BaseDatabaseWrapper] = []

    def open(self) -> None:
        """Intercept ``on_commit`` on each connection that is inside a test's transaction."""
        self._connections = [
            connection
            for connection in connections.all()
            if is_only_in_testcase_transaction(connection)
        ]
        for wrapper in self._connections:
            vars(wrapper)["on_commit"] = partial(_register_run_once_callback, wrapper.on_commit)

    def close(self) -> None:
        """Stop intercepting ``on_commit``."""
        for wrapper in self._connections:
            vars(wrapper).pop("on_commit", None)

    def run(self) -> Iterator[CallbackError]:
        """Run the pending ``on_commit`` callbacks.

        Yield their exceptions, except for callbacks that were registered with ``robust=True``.
        """
        for wrapper in filter(is_only_in_testcase_transaction, self._connections):
            # Django has removed those of savepoints that were rolled back. Callbacks may add more.
            while pending := [
                entry for entry in wrapper.run_on_commit if _is_pending_callback(entry[1])
            ]:
                for _savepoints, callback, is_robust in pending:
                    try:
                        callback()
                    except Exception as error:
                        if not is_robust:
                            assert isinstance(callback, _RunOnceCallback), "it was pending"
                            yield CallbackError(error, callback.is_from_atomic_step)

    def wrap_pending_outside_steps(
        self, open_context: Callable[[], AbstractContextManager[object]]
    ) -> None:
        """Make the pending callbacks run in a context, except those of remembered calls.

        The harness calls this when a job reaches a wait. The context warns of effects that a replay
        would repeat. A replay skips remembered calls, so their callbacks need no such check.
        """
        for wrapper in self._connections:
            for _savepoints, callback, _is_robust in wrapper.run_on_commit:
                if isinstance(callback, _RunOnceCallback) and not callback.is_from_step:
                    callback.open_context = open_context

    def count_pre_harness_callbacks(self) -> int:
        """Count the project's ``on_commit`` callbacks from before the ``Harness`` was opened.

        The harness does not run those, which may explain why it finds no job. The store's own
        callbacks, such as its wake-up notifications, are left out.
        """
        return sum(
            not isinstance(callback, _RunOnceCallback)
            and not str(getattr(callback, "__module__", "")).startswith("backwave_django.store.")
            for wrapper in self._connections
            for _savepoints, callback, _is_robust in wrapper.run_on_commit
        )


@contextmanager
def forbid_locks_outside_atomic(wrapper: BaseDatabaseWrapper) -> Iterator[None]:
    """Refuse ``select_for_update`` if only the test's transaction is open, as production would."""
    for_update_sql = wrapper.ops.for_update_sql

    def checked_for_update_sql(*args: Any, **kwargs: Any) -> str:
        if is_only_in_testcase_transaction(wrapper):
            raise TransactionManagementError(
                "select_for_update cannot be used outside of a transaction, and a pump opens "
                "none: put transaction.atomic() around it, or declare the job with atomic=True"
            )
        return for_update_sql(*args, **kwargs)

    vars(wrapper.ops)["for_update_sql"] = checked_for_update_sql
    try:
        yield
    finally:
        del vars(wrapper.ops)["for_update_sql"]


def _find_context_at_commit() -> JobContext | None:
    """Return what ``current()`` would be in a worker, for a callback that is registered now.

    The commit happens inside the job function, unless the job is atomic.
    """
    ctx = current()
    job_type = registry.find(ctx.wire_name) if ctx else None
    return None if job_type and job_type.atomic else ctx


def _register_run_once_callback(
    on_commit: Callable[..., None],
    func: Any,
    robust: bool = False,  # noqa: FBT001, FBT002 - Django's signature
) -> None:
    # Anything that is not callable is passed on as it is, so that Django raises its usual error.
    on_commit(_RunOnceCallback(func) if callable(func) else func, robust)


def _is_pending_callback(callback: object) -> bool:
    return isinstance(callback, _RunOnceCallback) and not callback.has_run
