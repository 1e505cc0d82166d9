"""Finds an enqueue or an email behind a checkpoint, which a stop at that checkpoint would skip."""

import ast
from collections.abc import Iterator

from backwave_django.checks.resumable.effects import (
    has_repeated_effect,
    iter_certain_calls,
    may_leave,
)
from backwave_django.checks.resumable.source import FunctionSource, Mistake


def find_skipped_effects(source: FunctionSource) -> Iterator[Mistake]:
    """Yield each side effect that follows ``with ctx.checkpoint()`` in the body of a loop."""
    # Without its position, a job that resumes may come to the same item again.
    if not any(_reads_position(source, node) for node in ast.walk(source.definition)):
        return
    for loop in source.statements:
        if isinstance(loop, ast.For | ast.While):
            yield from _find_in_body(source, loop.body)


def _reads_position(source: FunctionSource, node: ast.AST) -> bool:
    return (
        isinstance(node, ast.Attribute)
        and node.attr == "position"
        and source.is_context(node.value)
    )


def _find_in_body(source: FunctionSource, body: list[ast.stmt]) -> Iterator[Mistake]:
    checkpoints = [index for index, each in enumerate(body) if _is_checkpoint(source, each)]
    if not checkpoints:
        return
    # An effect between two checkpoints may be a stage of its own, to which the position leads back.
    for statement in body[checkpoints[-1] + 1 :]:
        if may_leave(statement):
            return
        for call in iter_certain_calls(statement):
            if has_repeated_effect(source, call):
                yield Mistake(
                    call.lineno,
                    f"{ast.unparse(call.func)}() is skipped if the job stops at the checkpoint",
                    "Move the call into the checkpoint's `with` block.",
                )


def _is_checkpoint(source: FunctionSource, statement: ast.stmt) -> bool:
    return isinstance(statement, ast.With) and any(
        source.find_steps(item.context_expr, {"checkpoint"}) for item in statement.items
    )
