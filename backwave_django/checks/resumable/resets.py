"""Finds a table or a file that each attempt empties, before a loop of chunks fills it.

A job that resumes runs its function from the top, but ``ctx.chunks()`` skips the chunks that have
finished. So whatever those chunks have written is discarded, and never written again.
"""

import ast
from collections.abc import Iterator
from typing import Final

from backwave_django.checks.resumable.effects import CREATES, may_return_in_replay
from backwave_django.checks.resumable.queries import Query, get_argument, read_query
from backwave_django.checks.resumable.source import (
    FunctionSource,
    Mistake,
    get_method_name,
    get_receiver,
    iter_assignments,
    list_names,
    walk_scope,
)

_FILLING_METHODS: Final = {*CREATES, "get_or_create", "update_or_create"}
_WRITING_METHODS: Final = {"write", "writelines", "writerow", "writerows"}


def find_repeated_resets(source: FunctionSource) -> Iterator[Mistake]:
    """Yield each deletion or truncation that would discard the chunks of earlier attempts."""
    for index, statement in enumerate(source.statements):
        if may_return_in_replay(source, statement):
            return
        if source.is_loop_of_chunks(statement):
            yield from _find_deletions(source, source.statements[:index], statement)
            yield from _find_truncations(source, source.statements[:index], statement)


def _find_deletions(
    source: FunctionSource, earlier: list[ast.stmt], loop: ast.For
) -> Iterator[Mistake]:
    # A loop that deletes rows itself may use the table only for the current chunk.
    if any(get_method_name(node) == "delete" for node in ast.walk(loop)):
        return
    for statement in earlier:
        call = statement.value if isinstance(statement, ast.Expr | ast.Assign) else None
        if not isinstance(call, ast.Call) or get_method_name(call) != "delete":
            continue
        query = read_query(source, get_receiver(call))
        if query and _is_refilled(source, query, loop):
            yield Mistake(
                call.lineno,
                "delete() runs again when the job resumes, and deletes the finished chunks' rows",
                "Move the call into a function, and pass that to ctx.remember().",
            )


def _is_refilled(source: FunctionSource, query: Query, loop: ast.For) -> bool:
    """Return whether a loop creates rows that certainly match a query."""
    if any(call.args or get_method_name(call) not in {"all", "filter"} for call in query.calls):
        return False
    lookups = [keyword for call in query.calls for keyword in call.keywords]
    if query.model is None or not all(source.is_same_in_each_attempt(k.value) for k in lookups):
        return False
    calls = [node for node in walk_scope(loop) if isinstance(node, ast.Call)]
    if not any(get_method_name(call) in {*_FILLING_METHODS, "save"} for call in calls):
        return False
    # The new row matches if it is given each of the filter's arguments, spelled the same way.
    return any(
        _builds_row(source, call, query)
        and set(map(ast.unparse, lookups)) <= set(map(ast.unparse, call.keywords))
        for call in calls
    )


def _builds_row(source: FunctionSource, call: ast.Call, query: Query) -> bool:
    """Return whether a call creates a row or an instance of the query's model."""
    if get_method_name(call) in _FILLING_METHODS:
        target = read_query(source, get_receiver(call))
        return target is not None and target.model is query.model
    return source.resolve(call.func) is query.model


def _find_truncations(
    source: FunctionSource, earlier: list[ast.stmt], loop: ast.For
) -> Iterator[Mistake]:
    # A loop that rewinds the file may use it only for the current chunk.
    if any(get_method_name(node) in {"seek", "truncate"} for node in ast.walk(loop)):
        return
    for name, call in _iter_opened_files(source, earlier, loop):
        if _truncates_same_file(source, call) and _is_written(name, earlier, loop):
            yield Mistake(
                call.lineno,
                "open() empties the file when the job resumes, so it lacks the finished chunks",
                "Write each chunk to a file of its own, or loop with ctx.track() instead.",
            )


def _iter_opened_files(
    source: FunctionSource, earlier: list[ast.stmt], loop: ast.For
) -> Iterator[tuple[str, ast.Call]]:
    """Yield each variable that may be an open file, with the call that gives it its value.

    It is assigned only once: before the loop, or by a ``with`` block around the loop.
    """
    values = [pair for statement in earlier for pair in iter_assignments(statement)]
    for block in ast.walk(source.definition):
        if isinstance(block, ast.With) and loop in ast.walk(block):
            values += [
                (ast.unparse(i.optional_vars), i.context_expr)
                for i in block.items
                if i.optional_vars
            ]
    for name, value in values:
        if isinstance(value, ast.Call) and source.bindings[name] == 1:
            yield name, value


def _truncates_same_file(source: FunctionSource, call: ast.Call) -> bool:
    """Return whether a call opens the same path in each attempt, in a mode that empties it."""
    if ast.unparse(call.func) == "open":
        path, mode = get_argument(call, 0, "file"), get_argument(call, 1, "mode")
    elif get_method_name(call) == "open":
        path, mode = get_receiver(call), get_argument(call, 0, "mode")
    else:
        return False
    if path is None or not source.is_same_in_each_attempt(path):
        return False
    if any(device in ast.unparse(source.expand(path)) for device in ("/dev/", "devnull")):
        return False
    return isinstance(mode, ast.Constant) and mode.value in {"w", "wb", "wt", "w+", "w+b", "wb+"}


def _is_written(file: str, earlier: list[ast.stmt], loop: ast.For) -> bool:
    """Return whether a loop writes to a file, or to a wrapper such as ``csv.writer(file)``."""
    names = {file}
    for statement in earlier:
        names.update(
            name for name, value in iter_assignments(statement) if names & list_names(value)
        )
    return any(
        get_method_name(node) in _WRITING_METHODS and names & list_names(get_receiver(node))
        for node in walk_scope(loop)
        if isinstance(node, ast.Call)
    )
