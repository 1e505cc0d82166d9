"""Parameters of a job function that the attempt fills in, not the caller."""

import inspect
from collections.abc import Callable
from functools import partial
from typing import Any, Final, cast, overload

from backwave_django.core.errors import InvalidDeclaration
from backwave_django.jobs.payload.annotations import (
    get_function_parameters,
    is_annotated_as,
    resolve_parameter,
)
from backwave_django.jobs.runtime.context import JobContext

Parameter = inspect.Parameter

VARIADIC_KINDS: Final = (Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD)
_CONTEXT_DEFAULT: Final = sentinel("_CONTEXT_DEFAULT", repr="context()")


class _ServiceDefault:
    """The default value of a parameter that receives a service.

    ``kind`` overrides the parameter's annotation.
    """

    def __init__(self, kind: object) -> None:
        self.kind = kind

    def __repr__(self) -> str:
        return "service()"


def context() -> JobContext:
    """Return the default for a parameter that receives the job's ``JobContext``.

    >>> @backwave.job("count")
    ... def count(ctx=backwave.context()):
    ...     return ctx.attempt
    >>> count.enqueue().wait(5).output
    1
    """
    return cast("JobContext", _CONTEXT_DEFAULT)


@overload
def service() -> Any: ...
@overload
def service[T](kind: type[T], /) -> T: ...
def service(kind: object = None, /) -> Any:
    """Return the default for a parameter that receives a service from ``SERVICES``.

    The parameter's annotation, or ``kind``, names the service.

    If the factory is a generator, the code after its ``yield`` runs when the attempt ends.

    A job type that is a class gets a new instance for each attempt, unless you register a factory
    or a value for it. To let you build that instance yourself, calling the class inside a factory
    or your ``SERVICES`` function creates an instance. Anywhere else, calling it runs the job.

    >>> from decimal import Context
    >>> @backwave.job("digits")
    ... def digits(arithmetic: Context = backwave.service()):
    ...     return arithmetic.prec
    >>> digits(arithmetic=Context(prec=4))  # A test can pass its own.
    4
    """
    return _ServiceDefault(kind)


class ParameterInjector:
    """Fills one parameter of a job function with a service, or with the ``JobContext``.

    Without ``find_service_type``, the parameter gets the context.
    """

    def __init__(self, find_service_type: Callable[[], Any] | None) -> None:
        # Annotations may name classes that are defined further down: looked up at first use.
        self._find_service_type = find_service_type
        self._service_type: Any = None

    @property
    def is_context(self) -> bool:
        """Whether the parameter gets the ``JobContext``."""
        return self._find_service_type is None

    def get_value(self, ctx: JobContext) -> Any:
        """Return the service or the context to pass for this parameter."""
        return ctx if self._find_service_type is None else ctx.services.get(self.kind)

    async def aget_value(self, ctx: JobContext) -> Any:
        """Return the value for this parameter of an async job.

        The service's factory may be async.
        """
        return ctx if self._find_service_type is None else await ctx.services.aget(self.kind)

    @property
    def kind(self) -> Any:
        """The type of the service, or ``JobContext`` for the context.

        Raises ``InvalidDeclaration``.
        """
        if self._find_service_type is None:
            return JobContext
        if self._service_type is None:
            self._service_type = self._find_service_type()
        return self._service_type


def build_injection(
    parameter: Parameter, function: Callable[..., Any], *, label: str
) -> ParameterInjector | None:
    """Return how the attempt fills in ``parameter``.

    Returns ``None`` if the caller passes it.
    """
    default = parameter.default
    if default is _CONTEXT_DEFAULT:
        return ParameterInjector(None)
    if not isinstance(default, _ServiceDefault):
        return None
    if default.kind is not None:
        return ParameterInjector(lambda: default.kind)
    return ParameterInjector(lambda: _resolve_annotated_type(parameter, function, label=label))


def constructor_injections(cls: type[Any], *, label: str) -> dict[str, ParameterInjector]:
    """Return how the parameters of a job class's constructor are filled.

    Callers do not pass them. A parameter without a default gets the service that its annotation
    names.
    """
    if cls.__init__ is object.__init__:
        return {}
    injections: dict[str, ParameterInjector] = {}
    for parameter in get_function_parameters(cls.__init__)[1:]:
        injection = build_injection(parameter, cls.__init__, label=label)
        if injection is None and is_annotated_as(parameter, JobContext):
            injection = ParameterInjector(None)
        is_required = parameter.default is Parameter.empty and parameter.kind not in VARIADIC_KINDS
        if injection is None and is_required:
            injection = ParameterInjector(
                partial(_resolve_annotated_type, parameter, cls.__init__, label=label)
            )
        if injection is not None:
            injections[parameter.name] = injection
    return injections


def not_injectable_error(label: str, parameter: str, problem: str) -> InvalidDeclaration:
    """Return the error for a parameter that cannot be given a service or the context."""
    return InvalidDeclaration(f"parameter {parameter!r} of {label}: {problem}")


def _resolve_annotated_type(
    parameter: Parameter, function: Callable[..., Any], *, label: str
) -> Any:
    if parameter.annotation is Parameter.empty:
        raise not_injectable_error(
            label, parameter.name, "annotate it with the type of the service"
        )
    try:
        return resolve_parameter(parameter, function)
    except NameError as error:
        raise not_injectable_error(
            label,
            parameter.name,
            f"{error}; import the type at runtime, or use service(TheType) as its default",
        ) from None
