"""Finds a total or a list that grows in a loop of chunks, and then becomes a part of the result.

A dict, a set or a list that is searched may be a cache, and an unknown function may only log the
total, so none of these counts.
"""

import ast
from collections.abc import Collection, Iterator
from datetime import timedelta
from decimal import Decimal
from typing import Final, TypeGuard

from backwave_django.checks.resumable.effects import CREATES, ENQUEUES, sends_mail
from backwave_django.checks.resumable.queries import read_query
from backwave_django.checks.resumable.source import (
    FunctionSource,
    Mistake,
    get_method_name,
    get_receiver,
    iter_assignments,
    list_names,
    walk_scope,
)

_GROWING_METHODS: Final = {"append", "extend"}
_CHANGING_METHODS: Final = {*_GROWING_METHODS, "insert", "clear", "pop", "remove"}
_UPSERTS: Final = {"update_or_create", "get_or_create", "bulk_update", "update"}


def find_lost_totals(source: FunctionSource) -> Iterator[Mistake]:
    """Yield each variable that would lack the chunks of earlier attempts."""
    empty: list[str] = []
    for index, statement in enumerate(source.statements):
        empty += [name for name, value in iter_assignments(statement) if _is_empty(source, value)]
        if not isinstance(statement, ast.For):
            continue
        if not source.find_steps(source.expand(statement.iter), {"chunks"}):
            continue
        for name in empty:
            if _is_searched(statement, name):
                continue
            line = _find_growth(source, statement, name)
            if line and _reaches_result(source, source.statements[index:], name):
                yield Mistake(
                    line,
                    f"{name} starts afresh when the job resumes, so it lacks the finished chunks",
                    "Save each chunk's share in the database inside `with chunk`, and read the "
                    "sum from there.",
                )


def _is_empty(source: FunctionSource, value: ast.expr) -> bool:
    if isinstance(value, ast.Call):
        kind = source.resolve(value.func)
        is_number = kind is Decimal or kind is timedelta
        return is_number and not value.keywords and all(map(_is_constant, value.args))
    if isinstance(value, ast.List):
        return all(map(_is_constant, value.elts))
    return isinstance(value, ast.Constant) and type(value.value) in {int, float, str}


def _is_constant(node: ast.expr) -> bool:
    return isinstance(node, ast.Constant | ast.JoinedStr)


def _is_searched(loop: ast.For, name: str) -> bool:
    return any(
        isinstance(node, ast.Compare)
        and isinstance(node.ops[0], ast.In | ast.NotIn)
        and ast.unparse(node.comparators[0]) == name
        for node in ast.walk(loop)
    )


def _find_growth(source: FunctionSource, loop: ast.For, name: str) -> int | None:
    """Return the line in which a loop adds to a variable, if nothing else changes that variable."""
    additions = [
        node.lineno
        for node in walk_scope(loop)
        if isinstance(node, ast.stmt) and _adds_to(node, name)
    ]
    if source.bindings[name] != len(additions) + 1:
        return None
    in_loop = set(walk_scope(loop))
    for node in ast.walk(source.definition):
        if isinstance(node, ast.Subscript) and not isinstance(node.ctx, ast.Load):
            if ast.unparse(node.value) == name:
                return None
        elif _changes_list(node, name):
            if node not in in_loop or get_method_name(node) not in _GROWING_METHODS:
                return None
            additions.append(node.lineno)
    return min(additions, default=None)


def _changes_list(node: ast.AST, name: str) -> TypeGuard[ast.Call]:
    if not isinstance(node, ast.Call) or get_method_name(node) not in _CHANGING_METHODS:
        return False
    return ast.unparse(get_receiver(node)) == name


def _adds_to(statement: ast.stmt, name: str) -> bool:
    if isinstance(statement, ast.AugAssign):
        return isinstance(statement.op, ast.Add | ast.Sub) and ast.unparse(statement.target) == name
    return any(
        target == name and isinstance(value, ast.BinOp) and name in list_names(value)
        for target, value in iter_assignments(statement)
    )


def _reaches_result(source: FunctionSource, statements: list[ast.stmt], name: str) -> bool:
    """Return whether a variable, or one that is computed from it, is returned, saved or sent."""
    names = {name}
    for statement in statements:
        for node in walk_scope(statement):
            for target, value in iter_assignments(node):
                if source.bindings[target] == 1 and _depends_on(value, names):
                    names.add(target)
            if any(_depends_on(value, names) for value in _list_results(source, node)):
                return True
    return False


def _list_results(source: FunctionSource, node: ast.AST) -> list[ast.expr]:
    """Return the values that a node returns, saves or sends."""
    if isinstance(node, ast.Return) and node.value:
        return [node.value]
    if isinstance(node, ast.Assign) and _is_saved(source, node.targets[0]):
        return [node.value]
    if isinstance(node, ast.Call) and _saves_arguments(source, node):
        return [*node.args, *(keyword.value for keyword in node.keywords)]
    return []


def _is_saved(source: FunctionSource, target: ast.expr) -> bool:
    """Return whether a target is the job's output, or a field of a row that the function saves."""
    if not isinstance(target, ast.Attribute):
        return False
    if target.attr == "output" and source.is_context(target.value):
        return True
    saves = {f"{ast.unparse(target.value)}.{method}" for method in ("save", "asave")}
    return any(
        isinstance(node, ast.Call) and ast.unparse(node.func) in saves
        for node in ast.walk(source.definition)
    )


def _saves_arguments(source: FunctionSource, call: ast.Call) -> bool:
    method = get_method_name(call)
    if method in ENQUEUES or method == "save" or sends_mail(source, call):
        return True
    return method in CREATES | _UPSERTS and read_query(source, get_receiver(call)) is not None


def _depends_on(node: ast.AST, names: Collection[str]) -> bool:
    """Return whether an expression uses one of the variables, and does not make up for its lack."""
    if isinstance(node, ast.Name):
        return node.id in names
    if isinstance(node, ast.BinOp) and isinstance(node.op, ast.Add | ast.Sub):
        # In ``done_before + total``, the other operand may have what earlier attempts did.
        sides = (node.left, node.right)
        if not all(_is_constant(side) or _depends_on(side, names) for side in sides):
            return False
    return any(_depends_on(child, names) for child in ast.iter_child_nodes(node))
