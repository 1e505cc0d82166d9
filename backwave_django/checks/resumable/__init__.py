"""Finds code that gives a wrong result when its job resumes after a wait or a deploy.

A job that resumes runs its function again from the top. Steps that have finished return their saved
results, and ``ctx.chunks()`` skips the chunks that are done, but all other code runs again. Each
module here is a rule that looks for one kind of mistake in the function's syntax tree.

A mistake stops the project from starting, so no correct function may be reported. Each rule
therefore reads only the function's own outermost statements, and leaves out what is in doubt.
Nothing changes at run time: skipping the enqueues of a replay, for example, would lose work.
"""

import ast
from collections.abc import Iterator
from types import FunctionType

from backwave_django.checks.resumable.effects import find_repeated_effects
from backwave_django.checks.resumable.queries import find_ignored_orders, find_zipped_queries
from backwave_django.checks.resumable.resets import find_repeated_resets
from backwave_django.checks.resumable.skips import find_skipped_effects
from backwave_django.checks.resumable.source import (
    Definition,
    FunctionSource,
    Mistake,
    read_namespace,
)
from backwave_django.checks.resumable.totals import find_lost_totals
from backwave_django.jobs.declare.registry import AnyJobType
from backwave_django.jobs.runtime.injection import constructor_injections
from backwave_django.jobs.runtime.wrappers import parse_source


def find_mistakes(job_type: AnyJobType, function: FunctionType) -> Iterator[Mistake]:
    """Yield the mistakes in a job type's function, or none if its source is not available."""
    try:
        tree = parse_source(function)
    except OSError, SyntaxError:
        return
    for node in ast.walk(tree):
        if isinstance(node, Definition) and node.name == function.__code__.co_name:
            yield from find_mistakes_in_source(
                FunctionSource(node, read_namespace(function), _list_contexts(job_type))
            )
            return


def find_mistakes_in_source(source: FunctionSource) -> Iterator[Mistake]:
    """Yield the mistakes that all the rules find."""
    yield from find_repeated_effects(source)
    yield from find_repeated_resets(source)
    yield from find_skipped_effects(source)
    yield from find_lost_totals(source)
    yield from find_zipped_queries(source)
    yield from find_ignored_orders(source)


def _list_contexts(job_type: AnyJobType) -> list[str]:
    injected = dict(job_type.parameters.injected)
    if job_type.job_class is not None:
        of_class = constructor_injections(job_type.job_class, label=job_type.label)
        injected |= {f"self.{name}": injection for name, injection in of_class.items()}
    return [name for name, injection in injected.items() if injection.is_context]
