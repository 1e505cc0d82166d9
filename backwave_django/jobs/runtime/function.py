"""The code of a job type: a function, an async function, or a class with ``run``."""

import inspect
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Any, Final, Protocol

from asgiref.sync import async_to_sync

from backwave_django.core.errors import InvalidDeclaration
from backwave_django.jobs.payload.annotations import get_function_parameters
from backwave_django.jobs.runtime import services
from backwave_django.jobs.runtime.context import JobContext, current_context
from backwave_django.jobs.runtime.injection import constructor_injections
from backwave_django.jobs.runtime.parameters import JobParameters

#: Makes the first argument of a function out of the attempt and the other arguments.
type FirstArgumentFactory = "Callable[[JobContext, tuple[Any, ...], Mapping[str, Any]], object]"


class TimeoutGuard(Protocol):
    """Wraps the call of a job function.

    This lets a timeout interrupt that function, and nothing else.
    """

    def run[T](self, call: Callable[[], T]) -> T:
        """Call ``call()`` on this thread, and return its result.

        A timeout may interrupt the call.
        """

    async def arun[T](self, call: Callable[[], Awaitable[T]]) -> T:
        """Await ``call()`` in this task, and return its result."""


class JobFunction:
    """A job function and how to call it. Raises ``InvalidDeclaration`` for invalid code.

    ``first`` computes the function's first argument, which callers then do not pass.
    """

    def __init__(self, code: Any, *, first: FirstArgumentFactory | None = None) -> None:
        run_function = _find_run_function(code)
        self._make_first_argument = first
        self.code: Final = code
        self.run_function: Final = run_function
        self.cls: Final[type[Any] | None] = code if inspect.isclass(code) else None
        self.label: Final = f"{code.__module__}.{code.__qualname__}"
        self.is_async: Final = inspect.iscoroutinefunction(run_function)
        is_bound = self.cls is not None or first is not None
        self.parameters: Final = JobParameters(run_function, label=self.label, bound=is_bound)
        self._constructor_injections: Final = (
            {} if self.cls is None else constructor_injections(self.cls, label=self.label)
        )

    def call(
        self,
        args: tuple[Any, ...],
        kwargs: Mapping[str, Any],
        ctx: JobContext,
        guard: TimeoutGuard | None = None,
    ) -> Any:
        """Call the job function, with ``current()`` returning ``ctx`` inside it."""
        token = current_context.set(ctx)
        try:
            is_plain = self.cls is None and self._make_first_argument is None
            function = self.code if is_plain else self._resolve_callable(ctx, args, kwargs)
            injected_kwargs = self.parameters.add_injected_kwargs(kwargs, ctx)
            if guard is None:
                return function(*args, **injected_kwargs)
            return guard.run(lambda: function(*args, **injected_kwargs))
        finally:
            current_context.reset(token)

    async def acall(
        self,
        args: tuple[Any, ...],
        kwargs: Mapping[str, Any],
        ctx: JobContext,
        guard: TimeoutGuard | None = None,
    ) -> Any:
        """Await an async job function, and then close its services.

        Inside the function, ``current()`` returns ``ctx``.
        """
        token = current_context.set(ctx)
        try:
            function = await self._aresolve_callable(ctx, args, kwargs)
            injected_kwargs = await self.parameters.aadd_injected_kwargs(kwargs, ctx)
            if guard is None:
                return await function(*args, **injected_kwargs)
            return await guard.arun(lambda: function(*args, **injected_kwargs))
        finally:
            await ctx.close_services()
            current_context.reset(token)

    def run(
        self,
        args: tuple[Any, ...],
        kwargs: Mapping[str, Any],
        ctx: JobContext,
        guard: TimeoutGuard | None = None,
    ) -> Any:
        """Run the job function to its end on this thread, async or not."""
        if self.is_async:
            return async_to_sync(self.acall)(args, kwargs, ctx, guard)
        result = self.call(args, kwargs, ctx, guard)
        if result is not None and inspect.iscoroutine(result):
            # A synchronous decorator has wrapped an async function, and returned its coroutine.
            return async_to_sync(_await_guarded)(result, guard)
        return result

    def _resolve_callable(
        self, ctx: JobContext, args: tuple[Any, ...], kwargs: Mapping[str, Any]
    ) -> Any:
        if self.cls is None:
            return self._bind_first_argument(ctx, args, kwargs)
        if self.cls in services.registry():
            with services.allow_job_class_instantiation():
                return ctx.services.get(self.cls).run
        init_kwargs = {
            name: injection.get_value(ctx)
            for name, injection in self._constructor_injections.items()
        }
        return self.cls(**init_kwargs).run

    async def _aresolve_callable(
        self, ctx: JobContext, args: tuple[Any, ...], kwargs: Mapping[str, Any]
    ) -> Any:
        if self.cls is None:
            return self._bind_first_argument(ctx, args, kwargs)
        if self.cls in services.registry():
            with services.allow_job_class_instantiation():
                return (await ctx.services.aget(self.cls)).run
        init_kwargs = {
            name: await injection.aget_value(ctx)
            for name, injection in self._constructor_injections.items()
        }
        return self.cls(**init_kwargs).run

    def _bind_first_argument(
        self, ctx: JobContext, args: tuple[Any, ...], kwargs: Mapping[str, Any]
    ) -> Any:
        if self._make_first_argument is None:
            return self.code
        return partial(self.code, self._make_first_argument(ctx, args, kwargs))


async def _await_guarded(coroutine: Any, guard: TimeoutGuard | None) -> Any:
    try:
        return await coroutine if guard is None else await guard.arun(lambda: coroutine)
    finally:
        coroutine.close()  # a guard may have kept it from starting


def _find_run_function(code: Any) -> Callable[..., Any]:
    if inspect.isclass(code):
        run_function = inspect.getattr_static(code, "run", None)
        if not inspect.isfunction(run_function):
            raise InvalidDeclaration(f"{code.__qualname__}: a job class needs a run(self) method")
    elif inspect.isfunction(code):
        run_function = code
        _reject_instance_method(code)
    else:
        raise InvalidDeclaration(
            f"{code!r} cannot be a job: decorate a function, or a class with a run(self) method"
        )
    if inspect.isgeneratorfunction(run_function) or inspect.isasyncgenfunction(run_function):
        raise InvalidDeclaration(
            f"{run_function.__qualname__} is a generator, and calling it runs nothing: "
            "use a loop, and return a value"
        )
    return run_function


def _reject_instance_method(function: Callable[..., Any]) -> None:
    enclosing_scope = function.__qualname__.rpartition(".")[0]
    is_in_class = enclosing_scope and not enclosing_scope.endswith("<locals>")
    if not is_in_class:
        return
    parameters = get_function_parameters(function)
    if parameters and parameters[0].name == "self":
        raise InvalidDeclaration(
            f"{function.__qualname__} is a method and would run without self: decorate a "
            "function, or a class with a run(self) method"
        )
