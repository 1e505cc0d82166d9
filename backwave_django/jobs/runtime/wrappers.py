"""Reads the source of a decorator's wrapper, to learn which arguments it passes on."""

import ast
import inspect
import sys
from collections.abc import Iterator
from types import FunctionType
from typing import NamedTuple

from backwave_django.jobs.runtime.injection import parameters_of


class _Forward(NamedTuple):
    """A call in which a wrapper passes its ``*args`` to ``function``, starting at ``place``."""

    function: object
    place: int


def shifts_arguments(wrapper: FunctionType) -> bool:
    """Return whether a decorator's wrapper adds or removes arguments in front of ``*args``.

    Examples are ``function(connection, *args)``, and ``function(*args)`` in ``wrapper(x, *args)``.
    """
    wrapped, own = vars(wrapper)["__wrapped__"], wrapper.__code__.co_argcount
    return any(each.function is wrapped and each.place != own for each in _forwards(wrapper))


def unseen_parameters(function: object) -> Iterator[tuple[int, inspect.Parameter]]:
    """Yield the position and ``Parameter`` of each parameter that decorators hide from callers.

    These are the parameters of wrappers, and of a function below a wrapper without
    ``functools.wraps``. A keyword-only parameter gets a position that no call reaches.
    """
    offset, first, is_hidden, seen = 0, 0, False, set()
    while type(function) is FunctionType and function not in seen:
        seen.add(function)
        own, wrapped = function.__code__.co_argcount, vars(function).get("__wrapped__")
        if wrapped is not None or is_hidden:
            listed = parameters_of(function, follow_wrapped=False)
            yield from ((n, each) for n, each in enumerate(listed[:own], offset) if n >= first)
            yield from ((sys.maxsize, each) for each in listed if each.kind is each.KEYWORD_ONLY)
        if not function.__code__.co_flags & inspect.CO_VARARGS:
            return
        calls = [each for each in _forwards(function) if wrapped in (None, each.function)]
        if any(each != calls[0] for each in calls):
            return
        is_hidden |= wrapped is None
        function, place = calls[0] if calls else (wrapped, own)
        if place != own:
            first, offset = max(first, own + offset), own + offset - place


def _forwards(wrapper: FunctionType) -> list[_Forward]:
    code = wrapper.__code__
    try:
        source = inspect.getsource(code)
        tree = ast.parse(f"if True:\n{source}" if source[:1].isspace() else source)
        variables = inspect.getclosurevars(wrapper).nonlocals
    except (OSError, SyntaxError, ValueError):
        return []
    starred = inspect.getargs(code).varargs
    nodes = list(ast.walk(tree))
    if any(
        isinstance(node, ast.Name) and node.id == starred and isinstance(node.ctx, ast.Store)
        for node in nodes
    ):
        return []  # The wrapper gives that name another value.
    return [
        _Forward(variables[_name(node.func)], place)
        for node in nodes
        if isinstance(node, ast.Call) and _name(node.func) in variables
        for place, argument in enumerate(node.args)
        if isinstance(argument, ast.Starred) and _name(argument.value) == starred
    ]


def _name(node: ast.AST) -> str:
    return node.id if isinstance(node, ast.Name) else ""
