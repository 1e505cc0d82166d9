"""Reads the annotations of the project's functions and classes. No other module evaluates one.

Evaluating an annotation runs the project's code. It loads each lazy import that it names, and fails
for a name that only type checkers import. ``inspect.signature`` evaluates annotations in each of
its formats, so use ``get_function_parameters``, which leaves that until somebody needs a type.
"""

import inspect
import sys
from annotationlib import Format, call_annotate_function, get_annotations
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache, partial
from types import FunctionType, LazyImportType, MethodType, SimpleNamespace
from typing import Any, ForwardRef, NamedTuple, get_type_hints


class _Unevaluated(NamedTuple):
    """The annotation of the parameter ``name``, of which only the ``text`` has been read."""

    function: FunctionType
    name: str
    text: str


def get_function_parameters(
    function: Callable[..., Any], *, follow_wrapped: bool = True
) -> list[inspect.Parameter]:
    """Return the parameters of a function, without evaluating their annotations if possible.

    Their ``annotation`` may be a placeholder, so read it only with the functions of this module.
    """
    stand_in = _build_stand_in(function, follow_wrapped=follow_wrapped)
    signature = inspect.signature(
        stand_in, follow_wrapped=follow_wrapped, annotation_format=Format.FORWARDREF
    )
    return list(signature.parameters.values())


def _build_stand_in(function: Any, *, follow_wrapped: bool) -> Any:
    """Return a callable with the same parameters, whose annotations are ``_Unevaluated``.

    ``inspect.signature`` can read this stand-in without running any of the project's code.
    """
    build = partial(_build_stand_in, follow_wrapped=follow_wrapped)
    # Like ``inspect.signature``, look through methods, decorators, partials and callable objects.
    if isinstance(function, MethodType):
        return MethodType(build(function.__func__), function.__self__)
    if isinstance(function, type) or hasattr(function, "__signature__"):
        return function
    if follow_wrapped and hasattr(function, "__wrapped__"):
        return build(function.__wrapped__)
    if isinstance(function, partial):
        return partial(build(function.func), *function.args, **function.keywords)
    if isinstance(call := type(function).__call__, FunctionType):
        return MethodType(build(call), function)
    if type(function) is not FunctionType or function.__annotate__ is None:
        return function
    try:
        annotate: Any = _copy_without_globals(function.__annotate__)
        texts = call_annotate_function(annotate, Format.STRING)
    except Exception:  # An f-string has no text, nor have the annotations of a generated function.
        return function
    stand_in = _copy_without_globals(function)
    stand_in.__annotations__ = {
        name: _Unevaluated(function, name, text) for name, text in texts.items()
    }
    return stand_in


def _copy_without_globals(function: Any) -> FunctionType:
    """Return a copy of a function with empty globals, so that it can load no lazy import."""
    defaults, closure = function.__defaults__, function.__closure__
    return FunctionType(function.__code__, {}, None, defaults, closure, function.__kwdefaults__)


def is_annotated_as(parameter: inspect.Parameter, cls: type) -> bool:
    """Return whether a parameter's annotation is ``cls`` or ``cls[...]``, without evaluating it."""
    annotation = parameter.annotation
    if isinstance(annotation, _Unevaluated):
        if (found := _look_up(annotation)) is not None:
            return found is cls
        annotation = annotation.text
    elif isinstance(annotation, ForwardRef):
        annotation = annotation.__forward_arg__
    if isinstance(annotation, str):
        return annotation.partition("[")[0].rpartition(".")[2] == cls.__name__
    return annotation is cls


def _look_up(annotation: _Unevaluated) -> object:
    """Return what a dotted name stands for, or ``None`` if that is undefined or not yet loaded."""
    function: Any = annotation.function
    annotate = function.__annotate__
    first, *attributes = annotation.text.split(".")
    found = _get_globals(function).get(first)
    # A variable of an enclosing function hides the global of the same name.
    if annotate is not None and first in annotate.__code__.co_freevars:
        with suppress(ValueError):  # The enclosing function may not have set it yet.
            found = annotate.__closure__[annotate.__code__.co_freevars.index(first)].cell_contents
    for attribute in attributes:
        found = getattr(found, "__dict__", {}).get(attribute)
    return None if type(found) is LazyImportType else found


def read_annotation(parameter: inspect.Parameter) -> Any:
    """Return a parameter's annotation. Strings and undefined names stay unresolved."""
    annotation = parameter.annotation
    if isinstance(annotation, _Unevaluated):
        return get_annotations(annotation.function, format=Format.FORWARDREF)[annotation.name]
    return annotation


def read_return_annotation(function: Callable[..., Any]) -> Any:
    """Return a function's return type, or ``None`` if only type checkers can resolve it.

    The annotations of its parameters are not evaluated, so their lazy imports stay unloaded.
    """
    stand_in = _build_stand_in(function, follow_wrapped=True)
    annotation = inspect.signature(stand_in, annotation_format=Format.FORWARDREF).return_annotation
    if isinstance(annotation, _Unevaluated):
        annotation = annotation.text
    try:
        return _resolve(annotation, _get_globals(function), include_extras=False)
    except Exception:  # An annotation can be any expression.
        return None


def resolve_parameter(parameter: inspect.Parameter, function: Callable[..., Any]) -> Any:
    """Return the type of a parameter of ``function``. Raises whatever its annotation raises."""
    return _resolve(read_annotation(parameter), _get_globals(function), include_extras=False)


@lru_cache(maxsize=4096)
def resolve_annotations(owner: Any) -> dict[str, Any]:
    """Return the annotations of a function or a class, including inherited ones.

    An annotation that only type checkers can resolve becomes ``Any``.
    """
    if not isinstance(owner, type):
        return _resolve_each(inspect.unwrap(owner), _get_globals(owner))
    annotations: dict[str, Any] = {}
    for base in reversed(owner.__mro__):
        module_names = getattr(sys.modules.get(base.__module__), "__dict__", {})
        annotations |= _resolve_each(base, {**vars(base), base.__name__: base, **module_names})
    return annotations


def _get_globals(function: Callable[..., Any]) -> dict[str, Any]:
    return getattr(inspect.unwrap(function), "__globals__", {})


def _resolve_each(owner: Any, namespace: dict[str, Any]) -> dict[str, Any]:
    resolved = {}
    for name, annotation in get_annotations(owner, format=Format.FORWARDREF).items():
        try:
            resolved[name] = _resolve(annotation, namespace, include_extras=True)
        except Exception:  # An annotation can be any expression.
            resolved[name] = Any
    return resolved


def _resolve(annotation: object, namespace: dict[str, Any], *, include_extras: bool) -> Any:
    # ``get_type_hints`` fails as a whole for one bad annotation, so it gets one at a time.
    holder = SimpleNamespace(__annotations__={"it": annotation})
    # With separate locals, typing does not reuse what a name meant in another module.
    return get_type_hints(holder, namespace, {}, include_extras=include_extras)["it"]
