"""Finds a total or a collection that grows in a loop of chunks, and becomes a part of the result.

For example, a function sets ``total = 0``, adds to it in a loop over ``ctx.chunks()``, and returns
it. A job that resumes starts at 0 again, but skips the finished chunks, so its total is too low.

Only certain mistakes count. The variable must begin with a start value, grow in the loop and
nowhere else, and then be returned, saved or sent. Passing it to an unknown function is not enough,
because that may only log it. A collection in which the loop looks things up may be a cache, so it
counts only if it is used as a whole after the loop.
"""

import ast
from collections.abc import Collection, Iterator
from datetime import timedelta
from decimal import Decimal
from functools import partial
from typing import Final, TypeGuard

from backwave_django.checks.resumable.effects import CELERY_SENDS, CREATES, ENQUEUES, sends_mail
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

_GROWING_METHODS: Final = {
    *("append", "extend", "insert", "appendleft", "extendleft"),
    *("add", "update", "setdefault", "subtract", "symmetric_difference_update"),
}
_SHRINKING_METHODS: Final = {
    *("clear", "pop", "popleft", "popitem", "remove", "discard"),
    *("difference_update", "intersection_update"),
}
_EMPTY_COLLECTIONS: Final = {"list", "set", "dict", "Counter", "OrderedDict", "deque"}
#: The functions and methods whose result depends on every entry of a collection.
_SUMMARIES: Final = {
    *("len", "sum", "min", "max", "sorted", "list", "set", "dict", "tuple", "str"),
    *("items", "keys", "values", "most_common", "join", "dumps"),
}
_UPSERTS: Final = {"update_or_create", "get_or_create", "bulk_update", "update"}


def find_lost_totals(source: FunctionSource) -> Iterator[Mistake]:
    """Yield each variable that would lack the chunks of earlier attempts.

    A variable that has a start value before a loop of chunks is reported if it grows in that loop
    (``_find_growth``), and is then returned, saved or sent (``_reaches_result``).
    """
    accumulators: list[str] = []
    for index, statement in enumerate(source.statements):
        accumulators += [
            name for name, value in iter_assignments(statement) if _is_start_value(source, value)
        ]
        if not source.is_loop_of_chunks(statement):
            continue
        for name in accumulators:
            line = _find_growth(source, statement, name)
            may_be_cache = _is_searched(statement, name)
            # Inside the loop, a dict or a set may only hold the values of the current chunk.
            counts_in_loop = not may_be_cache and not _is_filled_by_key(statement, name)
            first_reader = index if counts_in_loop else index + 1
            readers = source.statements[first_reader:]
            if line and _reaches_result(source, readers, name, may_be_cache=may_be_cache):
                yield Mistake(
                    line,
                    f"{name} starts afresh when the job resumes, so it lacks the finished chunks",
                    "Save each chunk's share in the database inside `with chunk`, and read the "
                    "sum from there.",
                )


def _is_start_value(source: FunctionSource, value: ast.expr) -> bool:
    """Return whether a value could start a total or a collection, such as ``0`` or ``[]``."""
    if isinstance(value, ast.Call):
        name = ast.unparse(value.func).removeprefix("collections.")
        if name in _EMPTY_COLLECTIONS or name == "defaultdict":
            max_args = 1 if name == "defaultdict" else 0  # That argument is only its factory.
            return not value.keywords and len(value.args) <= max_args
        kind = source.resolve(value.func)
        is_number = kind is Decimal or kind is timedelta
        return is_number and not value.keywords and all(map(_is_constant, value.args))
    if isinstance(value, ast.Dict):
        return all(_is_start_value(source, item) for item in value.values)
    if isinstance(value, ast.List):
        return all(map(_is_constant, value.elts))
    return isinstance(value, ast.Constant) and type(value.value) in {int, float, str}


def _is_constant(node: ast.expr) -> bool:
    """Return whether a node is a literal. An f-string counts as one."""
    return isinstance(node, ast.Constant | ast.JoinedStr)


def _is_searched(loop: ast.For, name: str) -> bool:
    """Return whether a loop looks anything up in a collection, other than to add to that entry."""
    additions = {part for node in ast.walk(loop) if _grows(node, name) for part in ast.walk(node)}
    for node in ast.walk(loop):
        # A lookup is ``x in name``, ``y = name.setdefault(...)``, ``name[x]`` or ``name.get(x)``.
        if isinstance(node, ast.Compare) and isinstance(node.ops[0], ast.In | ast.NotIn):
            is_search = ast.unparse(node.comparators[0]) == name
        elif isinstance(node, ast.Assign):
            is_search = _grows(node.value, name)
        else:
            is_search = _is_lookup(node) and _find_root(node) == name and node not in additions
        if is_search:
            return True
    return False


def _is_filled_by_key(loop: ast.For, name: str) -> bool:
    """Return whether a loop fills a collection like a dict or a set, instead of appending to it."""
    return any(
        _grows(node, name) and get_method_name(node) not in {"append", "extend"}
        for node in ast.walk(loop)
    )


def _is_lookup(node: ast.AST) -> bool:
    return isinstance(node, ast.Subscript) or get_method_name(node) == "get"


def _find_root(node: ast.AST) -> str:
    """Return the ``a`` of ``a``, ``a[b]`` or ``a.setdefault(b, [])``, or else an empty string."""
    if isinstance(node, ast.Subscript):
        return _find_root(node.value)
    if isinstance(node, ast.Call) and get_method_name(node) in {"get", "setdefault"}:
        return _find_root(get_receiver(node))
    return node.id if isinstance(node, ast.Name) else ""


def _find_growth(source: FunctionSource, loop: ast.For, name: str) -> int | None:
    """Return the line in which a loop adds to a variable, if nothing else changes that variable."""
    in_loop = set(walk_scope(loop))
    rebindings = [node for node in in_loop if isinstance(node, ast.stmt) and _adds_to(node, name)]
    # ``bindings`` counts all assignments to the name. The one extra is that of the start value.
    if source.bindings[name] != len(rebindings) + 1:
        return None
    lines = [node.lineno for node in rebindings]
    for node in ast.walk(source.definition):
        if _shrinks(node, name) or _may_fill_before(loop, node, name):
            return None
        if _grows(node, name):
            if node not in in_loop:
                return None
            if not _overwrites_field(loop, node, name):
                lines.append(node.lineno)
    return min(lines, default=None)


def _may_fill_before(loop: ast.For, node: ast.AST, name: str) -> bool:
    """Return whether a node hands a variable to a function before the loop.

    That function could load what earlier attempts have done. ``progress()`` only reports a value.
    """
    if (
        not isinstance(node, ast.Call)
        or node.lineno >= loop.lineno
        or get_method_name(node) == "progress"
    ):
        return False
    return name in map(ast.unparse, [*node.args, *(keyword.value for keyword in node.keywords)])


def _overwrites_field(loop: ast.For, node: ast.AST, name: str) -> bool:
    """Return whether a node only replaces a fixed entry of a dict, such as a request's header.

    ``headers["page"] = page`` loses nothing when the job resumes. But an entry does accumulate if
    its value uses the dict itself, or a variable that the loop adds to.
    """
    if isinstance(node, ast.Assign) and isinstance(target := node.targets[0], ast.Subscript):
        is_fixed = isinstance(target.value, ast.Name) and isinstance(target.slice, ast.Constant)
        values = [node.value]
    elif isinstance(node, ast.Call) and get_method_name(node) == "update":
        is_fixed = not node.args and all(keyword.arg for keyword in node.keywords)
        values = [keyword.value for keyword in node.keywords]
    else:
        return False
    statements = [each for each in walk_scope(loop) if isinstance(each, ast.stmt)]
    return is_fixed and not any(
        used == name or any(_adds_to(statement, used) for statement in statements)
        for value in values
        for used in list_names(value)
    )


def _grows(node: ast.AST, name: str) -> TypeGuard[ast.Call | ast.stmt]:
    """Return whether a node adds to a collection, or to one of its entries."""
    if isinstance(node, ast.Call):
        return get_method_name(node) in _GROWING_METHODS and _find_root(get_receiver(node)) == name
    if isinstance(node, ast.Assign | ast.AugAssign):
        target = node.targets[0] if isinstance(node, ast.Assign) else node.target
        return _is_entry(target) and _find_root(target) == name
    return False


def _is_entry(node: ast.AST) -> bool:
    """Return whether a node is a single entry, such as ``a[b]``, and not a slice."""
    return isinstance(node, ast.Subscript) and not isinstance(node.slice, ast.Slice)


def _shrinks(node: ast.AST, name: str) -> bool:
    """Return whether a node removes entries, as from a buffer that the loop flushes."""
    if isinstance(node, ast.Call):
        return (
            get_method_name(node) in _SHRINKING_METHODS and _find_root(get_receiver(node)) == name
        )
    if isinstance(node, ast.Subscript) and _find_root(node) == name:
        replaces_slice = isinstance(node.ctx, ast.Store) and not _is_entry(node)
        return replaces_slice or isinstance(node.ctx, ast.Del)
    return False


def _adds_to(statement: ast.stmt, name: str) -> bool:
    """Return whether a statement has a form like ``name += x`` or ``name = name + x``."""
    if isinstance(statement, ast.AugAssign):
        is_addition = isinstance(statement.op, ast.Add | ast.Sub | ast.BitOr)
        return is_addition and ast.unparse(statement.target) == name
    return any(
        target == name and isinstance(value, ast.BinOp) and name in list_names(value)
        for target, value in iter_assignments(statement)
    )


def _reaches_result(
    source: FunctionSource, statements: list[ast.stmt], name: str, *, may_be_cache: bool
) -> bool:
    """Return whether a variable, or one that is computed from it, is returned, saved or sent."""
    # ``names`` grows by each variable that is computed from one in it, and ``depends`` sees the
    # additions. A variable that is assigned more than once is left out, because it may have another
    # value by the time it is used.
    names = {name}
    depends = partial(_depends_on, names=names, cache=name if may_be_cache else None)
    for statement in statements:
        for node in walk_scope(statement):
            for target, value in iter_assignments(node):
                if source.bindings[target] == 1 and depends(value):
                    names.add(target)
            if isinstance(node, ast.For) and depends(node.iter):
                names.update(each for each in list_names(node.target) if source.bindings[each] == 1)
            if any(map(depends, _list_results(source, node))):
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
    """Return whether a call passes its arguments to a job, a mail or the database."""
    method = get_method_name(call)
    is_gather = call in source.find_steps(call, {"gather"})
    if (
        method in ENQUEUES | CELERY_SENDS
        or method == "save"
        or is_gather
        or sends_mail(source, call)
    ):
        return True
    return method in CREATES | _UPSERTS and read_query(source, get_receiver(call)) is not None


def _depends_on(node: ast.AST, *, names: Collection[str], cache: str | None) -> bool:
    """Return whether an expression would be wrong if ``names`` lacked the finished chunks.

    ``cache`` is the collection that may only be a cache, if any. Lookups in it do not count.
    """
    depends = partial(_depends_on, names=names, cache=cache)
    if isinstance(node, ast.Name):
        return node.id in names
    if cache is not None and _may_use_as_cache(node, cache):
        return False
    if isinstance(node, ast.BinOp) and isinstance(node.op, ast.Add | ast.Sub | ast.BitOr):
        # In ``done_before + total``, the other operand may have what earlier attempts did.
        sides = (node.left, node.right)
        if not all(_is_constant(side) or depends(side) for side in sides):
            return False
    return any(map(depends, ast.iter_child_nodes(node)))


def _may_use_as_cache(node: ast.AST, name: str) -> bool:
    """Return whether an expression looks something up in a collection, or has a function do so."""
    if _is_lookup(node) or isinstance(node, ast.Compare):
        return name in list_names(node)
    if not isinstance(node, ast.Call):
        return False
    return name in list_names(node) and ast.unparse(node.func).rpartition(".")[2] not in _SUMMARIES
