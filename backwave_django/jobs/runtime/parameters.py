"""The signature of a job function, and the parameters that callers pass."""

from __future__ import annotations

import inspect
from functools import lru_cache
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from backwave_django.core.errors import WrongArguments
from backwave_django.jobs.runtime.injection import (
    injection_of,
    not_injectable,
    parameters_of,
    wants_context,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Mapping

    from backwave_django.jobs.runtime.context import JobContext

Parameter = inspect.Parameter

_ORDERED: Final = (Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD)
_NAMED: Final = (Parameter.POSITIONAL_OR_KEYWORD, Parameter.KEYWORD_ONLY)


class Call(NamedTuple):
    """The arguments of one call, without the injected ones."""

    args: tuple[Any, ...]
    kwargs: dict[str, Any]


@lru_cache(maxsize=1024)
def _taken_by(function: Callable[..., Any]) -> tuple[int | None, tuple[str, ...] | None]:
    """Return how many positional arguments a function takes, and which names. ``None``: any."""
    try:
        listed = parameters_of(function)
    except ValueError:  # builtins such as ``str`` have no signature
        return 1, ()
    kinds = {parameter.kind for parameter in listed}
    ordered = sum(parameter.kind in _ORDERED for parameter in listed)
    names = tuple(p.name for p in listed if p.kind in (*_ORDERED, Parameter.KEYWORD_ONLY))
    return (
        None if Parameter.VAR_POSITIONAL in kinds else ordered,
        None if Parameter.VAR_KEYWORD in kinds else names,
    )


class Parameters:
    """Binds the arguments that callers pass, and fills in the injected ones.

    Arguments are kept by name wherever they have one, so that a payload outlives a change of their
    order. Defaults are not kept: the job function that runs later uses its own.
    """

    def __init__(self, function: Callable[..., Any], *, label: str, bound: bool = False) -> None:
        listed = parameters_of(function)[1 if bound else 0 :]
        self.injected: Final = {
            parameter.name: injection
            for parameter in listed
            if (injection := injection_of(parameter, function, label=label)) is not None
        }
        _refuse_unfillable(listed, self.injected.keys(), label=label)
        passed = [parameter for parameter in listed if parameter.name not in self.injected]
        self.signature: Final = inspect.Signature(passed)
        #: The names of the positional parameters, in order.
        self.ordered: Final = tuple(p.name for p in passed if p.kind in _ORDERED)
        self._allowed = frozenset(p.name for p in passed if p.kind in _NAMED)
        self._required = frozenset(
            p.name for p in passed if p.kind in _NAMED and p.default is Parameter.empty
        )
        self._plain = all(parameter.kind in _NAMED for parameter in passed)

    def bind(self, wire_name: str, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> Call:
        """Return the call, by names where there are any. Raises ``WrongArguments``."""
        if self._plain and len(args) <= len(self.ordered):
            by_name = {**dict(zip(self.ordered, args, strict=False)), **kwargs}
            # Nothing given twice, nothing unknown, nothing missing: the usual call ends here.
            if (
                len(by_name) == len(args) + len(kwargs)
                and by_name.keys() <= self._allowed
                and self._required <= by_name.keys()
            ):
                return Call((), by_name)
        return self._bind_slowly(wire_name, args, kwargs)

    def _bind_slowly(
        self, wire_name: str, args: tuple[Any, ...], kwargs: Mapping[str, Any]
    ) -> Call:
        for name in self.injected.keys() & kwargs.keys():
            raise WrongArguments(
                wire_name, f"{name!r} is filled in when the job runs and cannot be passed"
            )
        try:
            bound = self.signature.bind(*args, **kwargs)
        except TypeError as error:
            raise WrongArguments(wire_name, f"{error}; it takes {self.shown}") from None
        return self._by_name(bound)

    def for_function(
        self, function: Callable[..., Any], args: tuple[Any, ...], kwargs: Mapping[str, Any]
    ) -> Call:
        """Return a call's arguments, with defaults, for an option's function such as ``by``.

        It gets the arguments by position, or by name if they have no position, as many as it takes.
        """
        bound = self.signature.bind(*args, **kwargs)
        bound.apply_defaults()
        ordered, names = _taken_by(function)
        named = bound.kwargs
        if names is not None:
            named = {name: named[name] for name in names[len(bound.args) :] if name in named}
        return Call(bound.args[:ordered], named)

    def changed(
        self, call: Call, names: Collection[str], change: Callable[[str, Any], Any]
    ) -> Call:
        """Return the call with ``change(name, value)`` for the arguments with these names."""
        args = list(call.args)
        for place, name in enumerate(self.ordered[: len(args)]):
            if name in names:
                args[place] = change(name, args[place])
        kwargs = {
            name: change(name, value) if name in names else value
            for name, value in call.kwargs.items()
        }
        return Call(tuple(args), kwargs)

    @property
    def shown(self) -> str:
        """The names that a caller passes, as in a signature: no annotations, no values."""
        bare = [
            p.replace(
                annotation=Parameter.empty,
                default=p.default if p.default is Parameter.empty else _GIVEN,
            )
            for p in self.signature.parameters.values()
        ]
        return str(inspect.Signature(bare))

    def _by_name(self, bound: inspect.BoundArguments) -> Call:
        positional: list[Any] = []
        named: dict[str, Any] = {}
        kinds = {name: self.signature.parameters[name].kind for name in bound.arguments}
        overflows = Parameter.VAR_POSITIONAL in kinds.values()
        for name, value in bound.arguments.items():
            match kinds[name]:
                case Parameter.VAR_POSITIONAL:
                    positional.extend(value)
                case Parameter.VAR_KEYWORD:
                    named.update(value)
                case Parameter.POSITIONAL_ONLY:
                    positional.append(value)
                case Parameter.POSITIONAL_OR_KEYWORD if overflows:
                    positional.append(value)
                case _:
                    named[name] = value
        return Call(tuple(positional), named)

    def fill(self, kwargs: Mapping[str, Any], ctx: JobContext) -> dict[str, Any]:
        """Return ``kwargs`` with the injected arguments, unless they were passed."""
        if not self.injected:
            return dict(kwargs)
        missing = [(name, i) for name, i in self.injected.items() if name not in kwargs]
        return {**{name: injection.fill(ctx) for name, injection in missing}, **kwargs}

    async def afill(self, kwargs: Mapping[str, Any], ctx: JobContext) -> dict[str, Any]:
        """``fill`` for async job functions."""
        missing = [(name, i) for name, i in self.injected.items() if name not in kwargs]
        return {**{name: await injection.afill(ctx) for name, injection in missing}, **kwargs}


class _Given:
    def __repr__(self) -> str:
        return "..."


_GIVEN: Final = _Given()


def _refuse_unfillable(listed: list[Parameter], injected: Collection[str], *, label: str) -> None:
    takes_more = any(p.kind is Parameter.VAR_POSITIONAL for p in listed)
    for parameter in listed:
        by_position = parameter.kind is Parameter.POSITIONAL_ONLY or (
            takes_more and parameter.kind is Parameter.POSITIONAL_OR_KEYWORD
        )
        if parameter.name not in injected and wants_context(parameter):
            hint = "use backwave.context() as its default"
            raise not_injectable(label, parameter.name, hint)
        if parameter.name in injected and by_position:
            raise not_injectable(label, parameter.name, "make it keyword-only, after '*'")
