"""What the source of a decorator's wrapper says about the arguments that it passes on."""

from __future__ import annotations

import ast
import inspect
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from types import FunctionType


def shifts_arguments(wrapper: FunctionType) -> bool:
    """Return whether a wrapper visibly passes its ``*args`` on at other positions.

    ``function(connection, *args)`` does. So does ``function(*args)`` in ``wrapper(tenant, *args)``.
    """
    code = wrapper.__code__
    try:
        source = inspect.getsource(code)
        tree = ast.parse(f"if True:\n{source}" if source[:1].isspace() else source)
        variables = inspect.getclosurevars(wrapper).nonlocals
    except (OSError, SyntaxError, ValueError):
        return False
    wrapped = vars(wrapper)["__wrapped__"]
    starred = inspect.getargs(code).varargs
    nodes = list(ast.walk(tree))
    if any(
        isinstance(node, ast.Name) and node.id == starred and isinstance(node.ctx, ast.Store)
        for node in nodes
    ):
        return False  # The wrapper gives that name another value.
    return any(
        isinstance(argument, ast.Starred)
        and _name(argument.value) == starred
        and place != code.co_argcount
        for node in nodes
        if isinstance(node, ast.Call) and variables.get(_name(node.func)) is wrapped
        for place, argument in enumerate(node.args)
    )


def _name(node: ast.AST) -> str:
    return node.id if isinstance(node, ast.Name) else ""
