"""The signature of a job function, and the parameters that callers pass."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Collection, Mapping
from functools import cached_property, lru_cache
from itertools import zip_longest
from types import FunctionType
from typing import Any, Final, NamedTuple

from backwave_django.core.errors import InvalidDeclaration, InvalidOption, WrongArguments
from backwave_django.jobs.runtime.context import JobContext
from backwave_django.jobs.runtime.injection import (
    STARRED,
    injection_of,
    not_injectable,
    parameters_of,
    wants_context,
)
from backwave_django.jobs.runtime.wrappers import shifts_arguments, unseen_parameters

Parameter = inspect.Parameter

_ORDERED: Final = (Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD)
_NAMED: Final = (Parameter.POSITIONAL_OR_KEYWORD, Parameter.KEYWORD_ONLY)


class Call(NamedTuple):
    """The arguments of one call of a job function, without its services and its context."""

    args: tuple[Any, ...]
    kwargs: dict[str, Any]


def _signature_for_callers(function: Callable[..., Any]) -> tuple[list[Parameter], list[Any]]:
    """Return a function's parameters, and the decorators' wrappers that may change its calls.

    A wrapper with ``*args`` or ``**kwargs`` probably passes them on, but it may add or keep some.
    """
    wrappers: list[Any] = []
    while hasattr(function, "__wrapped__") and not hasattr(function, "__signature__"):
        if type(function) is FunctionType:
            own = parameters_of(function, follow_wrapped=False)
            if not any(parameter.kind in STARRED for parameter in own):
                return own, wrappers
        # Wrappers such as ``transaction.atomic`` are known to change nothing.
        if getattr(function, "__globals__", {}).get("__name__") != "contextlib":
            wrappers.append(function)
        function = function.__wrapped__
    return parameters_of(function), wrappers


class Parameters:
    """Binds a caller's arguments to a job function, and adds its services and its context.

    Arguments are kept by name wherever they have one, so that a payload outlives a change of their
    order. Defaults are not kept: the job function that runs later uses its own.
    """

    def __init__(self, function: Callable[..., Any], *, label: str, bound: bool = False) -> None:
        listed, wrappers = _signature_for_callers(function)
        is_guess = bool(wrappers)
        self._function, self._is_bound = function, bound
        self._wrappers = [each for each in wrappers if type(each) is FunctionType]
        own = [parameters_of(each, follow_wrapped=False) for each in self._wrappers]
        #: The names that the outermost wrapper gives to the first arguments.
        self._leading = tuple(p.name for ps in own[:1] for p in ps if p.kind in _ORDERED)[bound:]
        #: The keyword-only parameters of the wrappers, with their defaults.
        self.of_wrappers: Final = {
            p.name: p.default for ps in own[::-1] for p in ps if p.kind is Parameter.KEYWORD_ONLY
        }
        if bound and listed and listed[0].kind in _ORDERED:
            listed = listed[1:]
        #: Whether a decorator may accept calls that do not fit ``signature``.
        self.is_guess: Final = is_guess
        #: Whether a decorator may act on which arguments come by position.
        self.is_decorated: Final = is_guess or hasattr(function, "__signature__")
        self.injected: Final = {
            parameter.name: injection
            for parameter in (*parameters_of(function), *listed)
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
        self._unnamed = tuple(p.name for p in passed if p.kind is Parameter.POSITIONAL_ONLY)
        self._takes_keywords = any(p.kind is Parameter.VAR_KEYWORD for p in passed)
        #: How many parameters come before the first that is filled in by name.
        self._places = next((n for n, p in enumerate(listed) if p.name in self.injected), None)
        self._plain = all(parameter.kind in _NAMED for parameter in passed)

    @cached_property
    def is_shifted(self) -> bool:
        """Whether a decorator is known to add or remove positional arguments."""
        if not self._wrappers:
            return False
        return any(map(shifts_arguments, self._wrappers))

    @cached_property
    def unseen(self) -> dict[str, tuple[int, Any]]:
        """The parameters that decorators hide from ``signature``, as name: (position, default)."""
        listed = self.signature.parameters.values()
        has_more = any(p.kind is Parameter.VAR_POSITIONAL for p in listed)
        if hasattr(self._function, "__signature__") or not (self._wrappers or has_more):
            return {}
        found = [(n - self._is_bound, p) for n, p in unseen_parameters(self._function)]
        return {p.name: (place, p.default) for place, p in reversed(found) if place >= 0}

    def bind(self, wire_name: str, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> Call:
        """Return the call with its arguments by name where possible. Raises ``WrongArguments``."""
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
            self._bound(args, kwargs)
        except TypeError as error:
            raise WrongArguments(wire_name, f"{error}; it takes {self.shown}") from None
        kept = len(args) if len(args) > len(self.ordered) else len(self._unnamed)
        by_name = dict(zip(self.ordered[kept:], args[kept:], strict=False))
        return Call(args[:kept], {**by_name, **kwargs})

    def _bound(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> inspect.BoundArguments:
        if self._takes_keywords:
            # Such a name belongs to ``**kwargs``, which ``bind`` of some Pythons denies.
            kwargs = {name: kwargs[name] for name in kwargs if name not in self._unnamed}
        return self.signature.bind(*args, **kwargs)

    def by_position(self, call: Call, count: int) -> Call:
        """Return ``call`` with its first ``count`` arguments positional instead of named."""
        args, kwargs = list(call.args), dict(call.kwargs)
        for name in self.ordered[: self._places][len(args) : count]:
            if name not in kwargs or name in self._unnamed:
                break
            args.append(kwargs.pop(name))
        return Call(tuple(args), kwargs)

    def values(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> Arguments:
        """Return the arguments of a valid call with the defaults, by position and by name."""
        if args and self.is_shifted:
            return self._certain_values(args, kwargs)
        try:
            bound = self._bound(args, kwargs)
        except TypeError:
            return self._certain_values(args, kwargs)
        bound.apply_defaults()
        return Arguments(bound.args, self.ordered, {**bound.kwargs, **bound.arguments}, self)

    def _certain_values(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> Arguments:
        """Return a call's arguments if a decorator changes it. Uncertain names are left out."""
        defaults = {
            p.name: p.default
            for p in self.signature.parameters.values()
            if p.default is not Parameter.empty and (not args or p.kind is Parameter.KEYWORD_ONLY)
        }
        leading = dict(zip(self._leading, args, strict=False))
        return Arguments(args, tuple(leading), {**defaults, **leading, **kwargs}, self)

    def for_function(
        self, function: Callable[..., Any], args: tuple[Any, ...], kwargs: Mapping[str, Any]
    ) -> Call:
        """Select the job arguments to pass to ``function``, a callback such as ``unique=``."""
        return self.values(args, kwargs).taken_by(function)

    def evaluate(
        self, source: str | Callable[..., Any], args: tuple[Any, ...], kwargs: Mapping[str, Any]
    ) -> Any:
        """Return the argument that ``source`` names, or its result if it is a function."""
        if isinstance(source, str):
            return self.values(args, kwargs).get(source)
        call = self.for_function(source, args, kwargs)
        return source(*call.args, **call.kwargs)

    def check_source(self, option: str, source: object) -> None:
        """Raise ``InvalidOption`` unless ``source`` is a function or the name of a parameter."""
        names = [p.name for p in self.signature.parameters.values() if p.kind not in STARRED]
        if not callable(source) and source not in names:
            known = f" ({', '.join(names)})" if names else ""
            hint = f"must be the name of a parameter{known} or a function of the arguments"
            raise InvalidOption(option, source, hint)

    def check_function(self, function: Callable[..., Any]) -> None:
        """Raise ``InvalidDeclaration`` if a callback such as ``unique=`` does not fit the job."""
        # Otherwise, each call has its own names.
        if not (self._takes_keywords or self.is_guess or self.unseen):
            names = dict.fromkeys(self.signature.parameters)
            Arguments(self.ordered, self.ordered, names, self).taken_by(function)

    def changed(
        self, call: Call, names: Collection[str], change: Callable[[str, Any], Any]
    ) -> Call:
        """Return ``call`` with each argument in ``names`` replaced by ``change(name, value)``."""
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
        """The parameters as text for messages, such as ``(a, b=...)``."""
        bare = [
            p.replace(
                annotation=Parameter.empty,
                default=p.default if p.default is Parameter.empty else _GIVEN,
            )
            for p in self.signature.parameters.values()
        ]
        return str(inspect.Signature(bare))

    def fill(self, kwargs: Mapping[str, Any], ctx: JobContext) -> dict[str, Any]:
        """Return ``kwargs`` plus the services and context that the caller has not passed."""
        if not self.injected:
            return dict(kwargs)
        missing = [(name, i) for name, i in self.injected.items() if name not in kwargs]
        return {**{name: injection.fill(ctx) for name, injection in missing}, **kwargs}

    async def afill(self, kwargs: Mapping[str, Any], ctx: JobContext) -> dict[str, Any]:
        """``fill`` for async job functions."""
        missing = [(name, i) for name, i in self.injected.items() if name not in kwargs]
        return {**{name: await injection.afill(ctx) for name, injection in missing}, **kwargs}


class Arguments(NamedTuple):
    """The arguments of a call: positional in ``places``, named by ``order``, and in ``named``."""

    places: tuple[Any, ...]
    order: tuple[str, ...]
    named: dict[str, Any]
    parameters: Parameters

    def get(self, name: str) -> Any:
        """Return the argument ``name``. Raises ``InvalidDeclaration`` if it cannot be found."""
        if name in self.parameters.injected:
            raise InvalidDeclaration(f"an option cannot use {name!r}: only an attempt fills it in")
        place, default = self.parameters.unseen.get(name, (len(self.places), Parameter.empty))
        if name not in self.named and place < len(self.places):
            return self.places[place]
        value = self.named.get(name, self.parameters.of_wrappers.get(name, default))
        if value is Parameter.empty:
            raise InvalidDeclaration(
                f"an option needs the argument {name!r}, but a decorator changes this call of "
                f"{self.parameters.shown}: pass it by name"
            )
        return value

    def taken_by(self, function: Callable[..., Any]) -> Call:
        """Select the job arguments to pass to ``function``, a callback such as ``unique=``.

        A parameter that has the name of a job's parameter gets that argument. Any other gets the
        argument at its position. Raises ``InvalidDeclaration`` if the known names are in another
        order, so that positions mean nothing.
        """
        ordered, by_keyword, starred = _taken_by(function)
        names = [parameter.name for parameter in ordered]
        of_job = {*self.named, *self.parameters.signature.parameters, *self.parameters.injected}
        unseen = {name: place for name, (place, _) in self.parameters.unseen.items()}
        of_job.update(self.parameters.of_wrappers, unseen)
        is_in_order = all(
            name not in of_job
            or self.order[place : place + 1] == (name,)
            or unseen.get(name) == place
            for place, name in enumerate(names[: len(self.places)])
        )
        args, used = [], {*names, *by_keyword}
        taken = {unseen[name] for name in used & unseen.keys()}
        used.update(name for place, name in enumerate(self.order) if place in taken)
        for place, parameter in enumerate(ordered):
            if parameter.name in of_job:
                args.append(self.get(parameter.name))
            elif is_in_order and place < len(self.places):
                args.append(self.places[place])
                used.update(self.order[place : place + 1])
            elif parameter.default is not Parameter.empty:
                args.append(parameter.default)
            elif not is_in_order:  # Otherwise, the call itself says what is missing.
                raise InvalidDeclaration(
                    f"{getattr(function, '__qualname__', 'a function')} names some arguments of "
                    f"{self.parameters.shown} in another order, so {parameter.name!r} has no "
                    "position: use only the names of the job"
                )
        if Parameter.VAR_POSITIONAL in starred:
            taken.update(range(len(args)) if is_in_order else ())
            rest = enumerate(zip_longest(self.places, self.order))
            args += [value for place, (value, name) in rest if not (name in used or place in taken)]
            used.update(self.order)
        known = self.named.keys() | self.parameters.of_wrappers.keys() | unseen.keys()
        kwargs = {name: self.get(name) for name in by_keyword if name in known}
        if Parameter.VAR_KEYWORD in starred:
            listed = self.parameters.signature.parameters.values()
            used.update(parameter.name for parameter in listed if parameter.kind in STARRED)
            kwargs |= {name: value for name, value in self.named.items() if name not in used}
        return Call(tuple(args), kwargs)


@lru_cache(maxsize=1024)
def _taken_by(function: Callable[..., Any]) -> tuple[list[Parameter], list[str], set[object]]:
    """Return a function's positional parameters, keyword-only names, and variadic kinds."""
    try:
        listed = parameters_of(function)
    except ValueError:  # builtins such as ``str`` have no signature
        return [Parameter("_value", Parameter.POSITIONAL_ONLY)], [], set()
    if inspect.isbuiltin(function):  # The author has not chosen its names.
        listed = [p.replace(name=f"_{p.name}") if p.kind in _ORDERED else p for p in listed]
    return (
        [p for p in listed if p.kind in _ORDERED],
        [p.name for p in listed if p.kind is Parameter.KEYWORD_ONLY],
        {p.kind for p in listed if p.kind in STARRED},
    )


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
