"""Matches the arguments of a call to the parameters of a job function.

``JobParameters`` checks a call when it is enqueued, and again before it runs. It also picks out the
arguments that options such as ``unique=`` and ``share=`` need. Most of the complexity is due to
decorators, which can add, drop or hide parameters.

A *wrapper* is the function that a decorator puts around the job function. An *injected* parameter
gets a service or the context from the attempt. A *callback* is a function in an option such as
``unique=``, which gets some of the job's arguments. A *key source* is the value of an option such
as ``share=``: either a callback, or the name of a parameter.
"""

import inspect
from collections.abc import Callable, Collection, Mapping
from functools import cached_property, lru_cache
from itertools import zip_longest
from types import FunctionType
from typing import Any, Final, NamedTuple

from backwave_django.api_suggestions import find_meant_parameters, spell_key_source
from backwave_django.core.errors import InvalidDeclaration, InvalidOption, WrongArguments
from backwave_django.jobs.payload.annotations import (
    get_function_parameters,
    is_annotated_as,
    resolve_parameter,
)
from backwave_django.jobs.runtime.context import JobContext
from backwave_django.jobs.runtime.injection import (
    VARIADIC_KINDS,
    build_injection,
    not_injectable_error,
)
from backwave_django.jobs.runtime.wrappers import (
    adds_or_drops_positional_args,
    iter_hidden_parameters,
)

Parameter = inspect.Parameter

_POSITIONAL_KINDS: Final = (Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD)
_KEYWORD_KINDS: Final = (Parameter.POSITIONAL_OR_KEYWORD, Parameter.KEYWORD_ONLY)
_DEFAULT_PLACEHOLDER: Final = sentinel("...")


class Call(NamedTuple):
    """The arguments of one call of a job function.

    They do not include its services or its context.
    """

    args: tuple[Any, ...]
    kwargs: dict[str, Any]


def _find_parameters_and_wrappers(
    function: Callable[..., Any],
) -> tuple[list[Parameter], list[Any]]:
    """Return a function's parameters, and the decorators' wrappers that may change its calls.

    A wrapper with ``*args`` or ``**kwargs`` probably passes them on, but it may add or keep some.
    A wrapper without either defines what callers pass, so its own parameters are returned.
    """
    wrappers: list[Any] = []
    while hasattr(function, "__wrapped__") and not hasattr(function, "__signature__"):
        if type(function) is FunctionType:
            wrapper_parameters = get_function_parameters(function, follow_wrapped=False)
            if not any(parameter.kind in VARIADIC_KINDS for parameter in wrapper_parameters):
                return wrapper_parameters, wrappers
        # Wrappers such as ``transaction.atomic`` are known to change nothing.
        if getattr(function, "__globals__", {}).get("__name__") != "contextlib":
            wrappers.append(function)
        function = function.__wrapped__
    return get_function_parameters(function), wrappers


class JobParameters:
    """Binds a caller's arguments to a job function, and adds its services and its context.

    Arguments are kept by name wherever they have one, so that a payload outlives a change of their
    order. Defaults are not kept: the job function that runs later uses its own.

    With ``bound``, callers do not pass the first parameter, which is ``self`` or a task's context.
    """

    def __init__(self, function: Callable[..., Any], *, label: str, bound: bool = False) -> None:
        parameters, wrappers = _find_parameters_and_wrappers(function)
        is_signature_uncertain = bool(wrappers)
        self._function = function
        self._is_bound = bound
        self._wrappers = [wrapper for wrapper in wrappers if type(wrapper) is FunctionType]
        parameters_by_wrapper = [
            get_function_parameters(wrapper, follow_wrapped=False) for wrapper in self._wrappers
        ]
        outermost_parameters = parameters_by_wrapper[0] if parameters_by_wrapper else []
        positional_names = tuple(
            p.name for p in outermost_parameters if p.kind in _POSITIONAL_KINDS
        )
        #: The names that the outermost wrapper gives to the first arguments.
        self._wrapper_positional_names = positional_names[1:] if bound else positional_names
        #: The keyword-only parameters of the wrappers, with their defaults. The outermost wins.
        self.wrapper_keyword_defaults: Final = {
            p.name: p.default
            for wrapper_parameters in parameters_by_wrapper[::-1]
            for p in wrapper_parameters
            if p.kind is Parameter.KEYWORD_ONLY
        }
        if bound and parameters and parameters[0].kind in _POSITIONAL_KINDS:
            parameters = parameters[1:]
        #: Whether a decorator may accept calls that do not fit ``signature``.
        self.is_signature_uncertain: Final = is_signature_uncertain
        #: Whether a decorator may act on which arguments come by position.
        self.is_decorated: Final = is_signature_uncertain or hasattr(function, "__signature__")
        # ``parameters`` may be those of a wrapper, so the function's own are searched too.
        self.injected: Final = {
            parameter.name: injection
            for parameter in (*get_function_parameters(function), *parameters)
            if (injection := build_injection(parameter, function, label=label)) is not None
        }
        _reject_uninjectable_parameters(parameters, self.injected.keys(), label=label)
        caller_parameters = [
            parameter for parameter in parameters if parameter.name not in self.injected
        ]
        self.signature: Final = inspect.Signature(caller_parameters)
        #: The names of the positional parameters, in order.
        self.ordered: Final = tuple(
            p.name for p in caller_parameters if p.kind in _POSITIONAL_KINDS
        )
        #: How many parameters come before the first that is filled in by name.
        self._first_injected_index = next(
            (index for index, p in enumerate(parameters) if p.name in self.injected), None
        )
        self._classify_parameters(caller_parameters)

    def _classify_parameters(self, caller_parameters: list[Parameter]) -> None:
        """Note how callers may pass each parameter, so that calls can be checked quickly."""
        self._keyword_names = frozenset(
            p.name for p in caller_parameters if p.kind in _KEYWORD_KINDS
        )
        self._required_names = frozenset(
            p.name
            for p in caller_parameters
            if p.kind in _KEYWORD_KINDS and p.default is Parameter.empty
        )
        self._positional_only_names = tuple(
            p.name for p in caller_parameters if p.kind is Parameter.POSITIONAL_ONLY
        )
        self._has_var_keyword = any(p.kind is Parameter.VAR_KEYWORD for p in caller_parameters)
        self._are_all_keyword_capable = all(
            parameter.kind in _KEYWORD_KINDS for parameter in caller_parameters
        )

    @cached_property
    def has_shifted_arguments(self) -> bool:
        """Whether a decorator is known to add or remove positional arguments."""
        if not self._wrappers:
            return False
        return any(map(adds_or_drops_positional_args, self._wrappers))

    @cached_property
    def hidden_parameters(self) -> dict[str, tuple[int, Any]]:
        """The parameters that decorators hide from ``signature``.

        Each name maps to the parameter's position and its default. If several wrappers use a name,
        the outermost wins. ``*args`` is the sign of a wrapper that lacks ``functools.wraps``.
        """
        parameters = self.signature.parameters.values()
        has_var_positional = any(p.kind is Parameter.VAR_POSITIONAL for p in parameters)
        if hasattr(self._function, "__signature__") or not (self._wrappers or has_var_positional):
            return {}
        # Positions are counted as callers see them, so without a bound first parameter.
        hidden = [
            (index - self._is_bound, p) for index, p in iter_hidden_parameters(self._function)
        ]
        return {p.name: (position, p.default) for position, p in reversed(hidden) if position >= 0}

    def bind(self, wire_name: str, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> Call:
        """Return the call with its arguments passed by name wherever possible.

        Raises ``WrongArguments``.
        """
        if self._are_all_keyword_capable and len(args) <= len(self.ordered):
            by_name = {**dict(zip(self.ordered, args, strict=False)), **kwargs}
            # Nothing given twice, nothing unknown, nothing missing: the usual call ends here.
            if (
                len(by_name) == len(args) + len(kwargs)
                and by_name.keys() <= self._keyword_names
                and self._required_names <= by_name.keys()
            ):
                return Call((), by_name)
        return self._bind_with_inspect(wire_name, args, kwargs)

    def _bind_with_inspect(
        self, wire_name: str, args: tuple[Any, ...], kwargs: Mapping[str, Any]
    ) -> Call:
        if injected := self.injected.keys() & kwargs.keys():
            raise WrongArguments(
                wire_name, f"{min(injected)!r} is filled in when the job runs and cannot be passed"
            )
        try:
            self.signature.bind(*args, **kwargs)
        except TypeError as error:
            raise WrongArguments(wire_name, f"{error}; it takes {self.display_signature}") from None
        # If some arguments go to ``*args``, all stay positional. Otherwise only the positional-only
        # ones do.
        positional_count = (
            len(args) if len(args) > len(self.ordered) else len(self._positional_only_names)
        )
        by_name = dict(zip(self.ordered[positional_count:], args[positional_count:], strict=False))
        return Call(args[:positional_count], {**by_name, **kwargs})

    def with_positional_arguments(self, call: Call, count: int) -> Call:
        """Return ``call`` with its first ``count`` arguments passed by position."""
        args = list(call.args)
        kwargs = dict(call.kwargs)
        # An injected parameter is passed by name, so no argument after it can be passed by
        # position.
        for name in self.ordered[: self._first_injected_index][len(args) : count]:
            if name not in kwargs or name in self._positional_only_names:
                break
            args.append(kwargs.pop(name))
        return Call(tuple(args), kwargs)

    def values(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> ResolvedArguments:
        """Return the arguments of a valid call, including the defaults.

        The result has them both by position and by name. If a decorator shifts the arguments, or
        accepts a call that ``signature`` does not, only the names that are certain are known.
        """
        if args and self.has_shifted_arguments:
            return self._resolve_unambiguous_arguments(args, kwargs)
        try:
            bound = self.signature.bind(*args, **kwargs)
        except TypeError:
            return self._resolve_unambiguous_arguments(args, kwargs)
        bound.apply_defaults()
        return ResolvedArguments(
            bound.args, self.ordered, {**bound.kwargs, **bound.arguments}, self
        )

    def _resolve_unambiguous_arguments(
        self, args: tuple[Any, ...], kwargs: Mapping[str, Any]
    ) -> ResolvedArguments:
        """Return the arguments of a call that a decorator changes.

        Names are left out if it is uncertain which argument they refer to.
        """
        defaults = {
            p.name: p.default
            for p in self.signature.parameters.values()
            if p.default is not Parameter.empty and (not args or p.kind is Parameter.KEYWORD_ONLY)
        }
        leading = dict(zip(self._wrapper_positional_names, args, strict=False))
        return ResolvedArguments(args, tuple(leading), {**defaults, **leading, **kwargs}, self)

    def select_callback_arguments(
        self, function: Callable[..., Any], args: tuple[Any, ...], kwargs: Mapping[str, Any]
    ) -> Call:
        """Select the job arguments to pass to the callback ``function``."""
        return self.values(args, kwargs).select_for_callback(function)

    def evaluate_key_source(
        self, source: str | Callable[..., Any], args: tuple[Any, ...], kwargs: Mapping[str, Any]
    ) -> Any:
        """Return the argument that ``source`` names, or its result if it is a function."""
        if isinstance(source, str):
            return self.values(args, kwargs).get(source)
        call = self.select_callback_arguments(source, args, kwargs)
        return source(*call.args, **call.kwargs)

    @property
    def names(self) -> list[str]:
        """The names of the parameters that callers pass, except ``*args`` and ``**kwargs``."""
        return [p.name for p in self.signature.parameters.values() if p.kind not in VARIADIC_KINDS]

    def resolve_annotation(self, name: str) -> Any:
        """Return the type of a parameter. Raises whatever its annotation raises."""
        return resolve_parameter(self.signature.parameters[name], self._function)

    def check_key_source(self, option: str, source: object) -> None:
        """Raise ``InvalidOption`` unless ``source`` is a function or a parameter name."""
        names = self.names
        if not callable(source) and source not in names:
            listed_names = f" ({', '.join(names)})" if names else ""
            hint = f"must be the name of a parameter{listed_names} or a function of the arguments"
            if meant := find_meant_parameters(source, names):
                hint += f": pass {option}={spell_key_source(meant)}"
            raise InvalidOption(option, source, hint)

    def check_callback_signature(self, function: Callable[..., Any]) -> None:
        """Raise ``InvalidDeclaration`` if a callback does not fit the job's parameters."""
        self._select_for_made_up_call(function)

    def may_pass_to(self, function: Callable[..., Any], name: str) -> bool:
        """Return false if the callback ``function`` is certain not to get the argument ``name``."""
        call = self._select_for_made_up_call(function)
        return call is None or name in (*call.args, *call.kwargs.values())

    def _select_for_made_up_call(self, function: Callable[..., Any]) -> Call | None:
        """Return what a callback gets if each argument of the job is the name of its parameter.

        With ``**kwargs`` or a decorator, the names depend on each call, so the result is ``None``.
        """
        if self._has_var_keyword or self.is_signature_uncertain or self.hidden_parameters:
            return None
        named = {name: name for name in self.signature.parameters}
        arguments = ResolvedArguments(self.ordered, self.ordered, named, self)
        return arguments.select_for_callback(function)

    def replace_arguments(
        self, call: Call, names: Collection[str], change: Callable[[str, Any], Any]
    ) -> Call:
        """Return ``call`` with the arguments in ``names`` replaced.

        The new value of each is ``change(name, value)``.
        """
        args = list(call.args)
        for index, name in enumerate(self.ordered[: len(args)]):
            if name in names:
                args[index] = change(name, args[index])
        kwargs = {
            name: change(name, value) if name in names else value
            for name, value in call.kwargs.items()
        }
        return Call(tuple(args), kwargs)

    @property
    def display_signature(self) -> str:
        """The parameters as text for messages, such as ``(a, b=...)``."""
        unannotated = [
            p.replace(
                annotation=Parameter.empty,
                default=p.default if p.default is Parameter.empty else _DEFAULT_PLACEHOLDER,
            )
            for p in self.signature.parameters.values()
        ]
        return str(inspect.Signature(unannotated))

    def add_injected_kwargs(self, kwargs: Mapping[str, Any], ctx: JobContext) -> dict[str, Any]:
        """Return ``kwargs`` with the services and the context added.

        Any that the caller has passed are kept.
        """
        if not self.injected:
            return dict(kwargs)
        missing = [(name, i) for name, i in self.injected.items() if name not in kwargs]
        return {**{name: injection.get_value(ctx) for name, injection in missing}, **kwargs}

    async def aadd_injected_kwargs(
        self, kwargs: Mapping[str, Any], ctx: JobContext
    ) -> dict[str, Any]:
        """``add_injected_kwargs`` for async job functions."""
        missing = [(name, i) for name, i in self.injected.items() if name not in kwargs]
        return {**{name: await injection.aget_value(ctx) for name, injection in missing}, **kwargs}


class ResolvedArguments(NamedTuple):
    """The arguments of a call, by position and by name.

    ``positional_values`` has the positional values, and ``positional_names`` has their names.
    ``named`` has the arguments by name.
    """

    positional_values: tuple[Any, ...]
    positional_names: tuple[str, ...]
    named: dict[str, Any]
    parameters: JobParameters

    def get(self, name: str) -> Any:
        """Return the argument ``name``.

        Try the arguments by name, then the position of a hidden parameter, and then the defaults
        of the wrappers. Raises ``InvalidDeclaration`` if it cannot be found.
        """
        if name in self.parameters.injected:
            raise InvalidDeclaration(f"an option cannot use {name!r}: only an attempt fills it in")
        # A parameter that is not hidden gets a position past the end, and no default.
        position, default = self.parameters.hidden_parameters.get(
            name, (len(self.positional_values), Parameter.empty)
        )
        if name not in self.named and position < len(self.positional_values):
            return self.positional_values[position]
        value = self.named.get(name, self.parameters.wrapper_keyword_defaults.get(name, default))
        if value is Parameter.empty:
            raise InvalidDeclaration(
                f"an option needs the argument {name!r}, but a decorator changes this call of "
                f"{self.parameters.display_signature}: pass it by name"
            )
        return value

    def select_for_callback(self, function: Callable[..., Any]) -> Call:
        """Select the job arguments to pass to ``function``, a callback such as ``unique=``.

        A parameter that has the name of a job's parameter gets that argument. Any other gets the
        argument at its position. For ``def charge(order_id, amount)``, both ``lambda amount: ...``
        and ``lambda a, b: ...`` work. ``lambda amount, b: ...`` raises ``InvalidDeclaration``,
        because ``amount`` has another position than in the job, so positions mean nothing.
        """
        positional, keyword_only_names, variadic_kinds = _inspect_callback_parameters(function)
        names = [parameter.name for parameter in positional]
        job_names = {*self.named, *self.parameters.signature.parameters, *self.parameters.injected}
        hidden_positions = {
            name: position for name, (position, _) in self.parameters.hidden_parameters.items()
        }
        job_names.update(self.parameters.wrapper_keyword_defaults, hidden_positions)
        # Positions are meaningful if each name that the callback shares with the job has the same
        # position in both.
        is_in_order = all(
            name not in job_names
            or self.positional_names[position : position + 1] == (name,)
            or hidden_positions.get(name) == position
            for position, name in enumerate(names[: len(self.positional_values)])
        )
        # Track which of the job's arguments the callback takes by itself. Its ``*args`` and
        # ``**kwargs`` get only the others.
        args = []
        used_names = {*names, *keyword_only_names}
        used_positions = {hidden_positions[name] for name in used_names & hidden_positions.keys()}
        used_names.update(
            name
            for position, name in enumerate(self.positional_names)
            if position in used_positions
        )
        for position, parameter in enumerate(positional):
            if parameter.name in job_names:
                args.append(self.get(parameter.name))
            elif is_in_order and position < len(self.positional_values):
                args.append(self.positional_values[position])
                used_names.update(self.positional_names[position : position + 1])
            elif parameter.default is not Parameter.empty:
                args.append(parameter.default)
            elif not is_in_order:  # Otherwise, the call itself says what is missing.
                raise InvalidDeclaration(
                    f"{getattr(function, '__qualname__', 'a function')} names some arguments of "
                    f"{self.parameters.display_signature} in another order, "
                    f"so {parameter.name!r} has no "
                    "position: use only the names of the job"
                )
        # The callback's ``*args`` gets the positional arguments that it has not taken yet.
        if Parameter.VAR_POSITIONAL in variadic_kinds:
            used_positions.update(range(len(args)) if is_in_order else ())
            positions_with_names = enumerate(
                zip_longest(self.positional_values, self.positional_names)
            )
            args += [
                value
                for position, (value, name) in positions_with_names
                if not (name in used_names or position in used_positions)
            ]
            used_names.update(self.positional_names)
        takes_others = Parameter.VAR_KEYWORD in variadic_kinds
        kwargs = self._select_keywords(keyword_only_names, used_names, takes_others=takes_others)
        return Call(tuple(args), kwargs)

    def _select_keywords(
        self, keyword_only_names: Collection[str], used_names: set[str], *, takes_others: bool
    ) -> dict[str, Any]:
        """Select a callback's keyword arguments, and with ``takes_others`` all that are unused."""
        available_names = (
            self.named.keys()
            | self.parameters.wrapper_keyword_defaults.keys()
            | self.parameters.hidden_parameters.keys()
        )
        kwargs = {name: self.get(name) for name in keyword_only_names if name in available_names}
        if takes_others:
            job_parameters = self.parameters.signature.parameters.values()
            used_names.update(
                parameter.name for parameter in job_parameters if parameter.kind in VARIADIC_KINDS
            )
            kwargs |= {name: value for name, value in self.named.items() if name not in used_names}
        return kwargs


@lru_cache(maxsize=1024)
def _inspect_callback_parameters(
    function: Callable[..., Any],
) -> tuple[list[Parameter], list[str], set[object]]:
    """Return the parameters of a callback, in three groups.

    These are its positional parameters, the names of its keyword-only parameters, and the kinds of
    its variadic parameters.
    """
    try:
        parameters = get_function_parameters(function)
    except ValueError:  # builtins such as ``str`` have no signature
        return [Parameter("_value", Parameter.POSITIONAL_ONLY)], [], set()
    if inspect.isbuiltin(function):  # The author has not chosen its names.
        parameters = [
            p.replace(name=f"_{p.name}") if p.kind in _POSITIONAL_KINDS else p for p in parameters
        ]
    return (
        [p for p in parameters if p.kind in _POSITIONAL_KINDS],
        [p.name for p in parameters if p.kind is Parameter.KEYWORD_ONLY],
        {p.kind for p in parameters if p.kind in VARIADIC_KINDS},
    )


def _reject_uninjectable_parameters(
    parameters: list[Parameter], injected: Collection[str], *, label: str
) -> None:
    has_var_positional = any(p.kind is Parameter.VAR_POSITIONAL for p in parameters)
    for parameter in parameters:
        is_positional = parameter.kind is Parameter.POSITIONAL_ONLY or (
            has_var_positional and parameter.kind is Parameter.POSITIONAL_OR_KEYWORD
        )
        if parameter.name not in injected and is_annotated_as(parameter, JobContext):
            hint = "use backwave.context() as its default"
            raise not_injectable_error(label, parameter.name, hint)
        if parameter.name in injected and is_positional:
            raise not_injectable_error(label, parameter.name, "make it keyword-only, after '*'")
