"""Finds an enqueue or an email after a checkpoint, which a stop at that checkpoint would skip.

The checkpoint saves a position that lies past the current item. If the job stops there, it resumes
with the next item, and the rest of the loop's body never runs for the current one.
"""

import ast
from collections.abc import Iterator

from backwave_django.checks.resumable.effects import (
    has_repeated_effect,
    iter_certain_calls,
    may_leave,
)
from backwave_django.checks.resumable.source import FunctionSource, Mistake, list_names


def find_skipped_effects(source: FunctionSource) -> Iterator[Mistake]:
    """Yield each side effect that follows ``with ctx.checkpoint()`` in the body of a loop."""
    # A job that never reads ``ctx.position`` may come to the same item again when it resumes.
    if not any(_reads_position(source, node) for node in ast.walk(source.definition)):
        return
    for loop in source.statements:
        if isinstance(loop, ast.For | ast.While):
            yield from _find_in_loop(source, loop)


def _reads_position(source: FunctionSource, node: ast.AST) -> bool:
    return (
        isinstance(node, ast.Attribute)
        and node.attr == "position"
        and source.is_context(node.value)
    )


def _find_in_loop(source: FunctionSource, loop: ast.For | ast.While) -> Iterator[Mistake]:
    checkpoints = [
        (index, position)
        for index, statement in enumerate(loop.body)
        for position in _list_saved_positions(source, statement)
    ]
    if not checkpoints:
        return
    # Only the last checkpoint counts. An effect between two checkpoints may be a separate stage, at
    # which the job resumes.
    index, position = checkpoints[-1]
    if not _leads_past_item(source, loop, loop.body[:index], position):
        return
    for statement in loop.body[index + 1 :]:
        if may_leave(statement):
            return
        for call in iter_certain_calls(statement):
            if has_repeated_effect(source, call):
                yield Mistake(
                    call.lineno,
                    f"{ast.unparse(call.func)}() is skipped if the job stops at the checkpoint",
                    "Move the call into the checkpoint's `with` block.",
                )


def _list_saved_positions(source: FunctionSource, statement: ast.stmt) -> list[ast.expr]:
    if not isinstance(statement, ast.With):
        return []
    return [
        position
        for item in statement.items
        for call in source.find_steps(item.context_expr, {"checkpoint"})
        for position in call.args
    ]


def _leads_past_item(
    source: FunctionSource, loop: ast.For | ast.While, earlier: list[ast.stmt], position: ast.expr
) -> bool:
    """Return whether a job that has saved ``position`` seems to resume after the current item.

    ``earlier`` has the statements of the loop's body that come before the checkpoint.
    """
    if isinstance(position, ast.BinOp):  # such as ``index + 1``
        return isinstance(position.op, ast.Add)
    if isinstance(loop, ast.While):
        # The cursor has moved on if the loop has assigned it before the checkpoint.
        return any(
            isinstance(node, ast.Name)
            and isinstance(node.ctx, ast.Store)
            and node.id in list_names(position)
            for statement in earlier
            for node in ast.walk(statement)
        )
    if list_names(position).isdisjoint(list_names(loop.target)):
        return False
    # The position comes from the item. Either it names the next one, as in ``page.next_cursor``, or
    # the loop starts after it.
    return "next" in ast.unparse(position) or _starts_behind_position(source, loop.iter)


def _starts_behind_position(source: FunctionSource, node: ast.AST) -> bool:
    """Return whether an expression has the likes of ``pk__gt=position`` or ``position + 1``."""
    if isinstance(node, ast.expr):
        node = source.expand(node)
    if isinstance(node, ast.keyword) and (node.arg or "").endswith(("__gt", "__lt")):
        start = node.value
    elif isinstance(node, ast.BinOp) and ast.unparse(node).endswith(" + 1"):
        start = node.left
    else:
        return any(_starts_behind_position(source, part) for part in ast.iter_child_nodes(node))
    return any(_reads_position(source, part) for part in ast.walk(source.expand(start)))
