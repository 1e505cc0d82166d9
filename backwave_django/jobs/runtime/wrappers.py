"""Reads the source of a decorator's wrapper, to learn which arguments it passes on.

Jobs store their arguments by name, and take the names from the function's signature. But if a
wrapper calls ``function(connection, *args)``, the caller's first argument is really the function's
second. No signature shows that, so ``parameters`` asks this module.
"""

import ast
import inspect
import linecache
import sys
from collections.abc import Iterator
from types import FunctionType
from typing import NamedTuple

from backwave_django.jobs.payload.annotations import get_function_parameters


class _ForwardingCall(NamedTuple):
    """A call in which a wrapper passes its ``*args`` to ``function``.

    ``start_position`` is the position at which these arguments start.
    """

    function: object
    start_position: int


def adds_or_drops_positional_args(wrapper: FunctionType) -> bool:
    """Return whether a decorator's wrapper adds or removes arguments in front of ``*args``.

    Examples are ``function(connection, *args)``, and ``function(*args)`` in ``wrapper(x, *args)``.
    """
    wrapped = vars(wrapper)["__wrapped__"]
    positional_count = wrapper.__code__.co_argcount
    return any(
        call.function is wrapped and call.start_position != positional_count
        for call in _find_forwarding_calls(wrapper)
    )


def iter_hidden_parameters(function: object) -> Iterator[tuple[int, inspect.Parameter]]:
    """Yield the position and ``Parameter`` of each parameter that decorators hide from callers.

    These are the parameters of wrappers, and of a function below a wrapper without
    ``functools.wraps``. A keyword-only parameter gets a position that no call reaches.
    """
    # Walk from the outermost wrapper inwards. ``offset`` turns a position in the current function
    # into one in the caller's arguments. Parameters before ``first_visible_position`` get their
    # values from a wrapper, not from the caller. ``is_hidden`` is true below a wrapper without
    # ``functools.wraps``.
    offset = 0
    first_visible_position = 0
    is_hidden = False
    visited = set()
    while type(function) is FunctionType and function not in visited:
        visited.add(function)
        positional_count = function.__code__.co_argcount
        wrapped = vars(function).get("__wrapped__")
        if wrapped is not None or is_hidden:
            parameters = get_function_parameters(function, follow_wrapped=False)
            yield from (
                (index, item)
                for index, item in enumerate(parameters[:positional_count], offset)
                if index >= first_visible_position
            )
            yield from (
                (sys.maxsize, item) for item in parameters if item.kind is item.KEYWORD_ONLY
            )
        if not function.__code__.co_flags & inspect.CO_VARARGS:
            return
        # Without ``functools.wraps``, any function that gets ``*args`` may be the wrapped one.
        calls = [
            item for item in _find_forwarding_calls(function) if wrapped in (None, item.function)
        ]
        # If the wrapper passes ``*args`` on in different ways, the positions below it are unknown.
        if any(item != calls[0] for item in calls):
            return
        is_hidden |= wrapped is None
        # If the source shows no such call, assume that the arguments keep their positions.
        function, position = calls[0] if calls else (wrapped, positional_count)
        # If ``wrapper(x, *args)`` calls ``function(a, b, *args)``, then ``args`` begins at 1 for
        # the caller, and at 2 for the function. So the offset is -1, and the first visible
        # position is 1, which leaves out ``a`` and ``b``.
        if position != positional_count:
            first_visible_position = max(first_visible_position, positional_count + offset)
            offset = positional_count + offset - position


def parse_source(function: FunctionType) -> ast.Module:
    """Return the syntax tree of a function, with the line numbers of its file.

    Raises ``OSError`` if there is no source, and ``SyntaxError`` if it cannot be parsed alone.
    """
    # ``inspect.getsourcelines`` would unwrap the function. Given only its code, it would search all
    # loaded modules, which takes 5% of a worker's startup.
    filename, first_line = function.__code__.co_filename, function.__code__.co_firstlineno
    linecache.checkcache(filename)
    lines = linecache.getlines(filename, function.__globals__)[first_line - 1 :]
    if not lines:
        raise OSError(f"the source of {function.__qualname__} is not available")
    source = "".join(inspect.getblock(lines))
    if source[:1].isspace():
        # The source of a nested function is indented, so it only parses inside a block.
        source = f"if True:\n{source}"
        first_line -= 1
    return ast.increment_lineno(ast.parse(source), first_line - 1)


def _find_forwarding_calls(wrapper: FunctionType) -> list[_ForwardingCall]:
    """Return the calls in a wrapper's source that pass its ``*args`` to a closure variable."""
    code = wrapper.__code__
    try:
        tree = parse_source(wrapper)
        closure_variables = inspect.getclosurevars(wrapper).nonlocals
    except OSError, SyntaxError, ValueError:
        return []
    varargs_name = inspect.getargs(code).varargs
    nodes = list(ast.walk(tree))
    if any(
        isinstance(node, ast.Name) and node.id == varargs_name and isinstance(node.ctx, ast.Store)
        for node in nodes
    ):
        return []  # The wrapper gives that name another value.
    return [
        _ForwardingCall(closure_variables[_get_identifier(node.func)], position)
        for node in nodes
        if isinstance(node, ast.Call) and _get_identifier(node.func) in closure_variables
        for position, argument in enumerate(node.args)
        if isinstance(argument, ast.Starred) and _get_identifier(argument.value) == varargs_name
    ]


def _get_identifier(node: ast.AST) -> str:
    return node.id if isinstance(node, ast.Name) else ""
