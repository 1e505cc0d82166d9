"""Checks that the options and the function of a job type allow it to have ``batch``.

``core.lifecycle.batches`` explains calls and items.
"""

import inspect
from collections.abc import AsyncIterable, AsyncIterator, Collection, Iterable, Iterator
from enum import Enum
from typing import Any, Protocol, Union, get_args, get_origin

from backwave_django.core.errors import InvalidDeclaration
from backwave_django.core.lifecycle.job import IfDuplicate
from backwave_django.core.lifecycle.retries import Retry
from backwave_django.jobs.enqueue.batches import SINGLE_ATTEMPT_HINT, Batch, refuse_to_ignore_tenant
from backwave_django.jobs.enqueue.limits import Limit, is_kept, limits_as_tuple
from backwave_django.jobs.enqueue.options import UniquenessOptions
from backwave_django.jobs.enqueue.shares import Share
from backwave_django.jobs.payload.annotations import (
    get_function_parameters,
    is_annotated_as,
    read_annotation,
    read_return_annotation,
)
from backwave_django.jobs.runtime.function import JobFunction
lazy from backwave_django.jobs.runtime.tenant_entries import find_tenant_entries


class _Options(Protocol):
    """The part of a ``Declaration`` that matters here. A protocol avoids an import cycle."""

    @property
    def batch(self) -> Batch | None: ...
    @property
    def at_most_once(self) -> bool: ...
    @property
    def retry(self) -> Retry | None: ...
    @property
    def secret(self) -> tuple[str, ...]: ...
    @property
    def limit(self) -> Limit | tuple[Limit, ...] | None: ...
    @property
    def share(self) -> Share | None: ...
    @property
    def unique(self) -> UniquenessOptions | None: ...


def check_batch(options: _Options, function: JobFunction, *, kind: str) -> None:
    """Raise if a job type cannot have its ``batch``.

    ``kind`` is empty, unless the type is of a kind that never can, such as "a task of Celery".
    """
    if kind:
        raise InvalidDeclaration(
            f"{function.label}: batch does not work on {kind}: enqueue a @backwave.job with batch "
            "from it"
        )
    problem = (
        _find_problem_of_options(options)
        or _find_problem_of_list(options, function)
        or _find_problem_of_unique_key(options.unique, function)
        or _find_problem_of_result(function)
    )
    if problem:
        raise InvalidDeclaration(f"{function.label}: {problem}")
    if options.batch and options.batch.ignore_carried:
        refuse_to_ignore_tenant(options.batch.ignore_carried, find_tenant_entries(None))


def _find_problem_of_options(options: _Options) -> str | None:
    if options.at_most_once:
        return "batch repeats the items of a failed call, which at_most_once forbids: remove one"
    if options.retry and options.retry.max_attempts == 1:
        return SINGLE_ATTEMPT_HINT
    if options.secret:
        return "jobs with a secret share no call: remove batch, or read the secret in the function"
    if any(map(is_kept, limits_as_tuple(options.limit))):
        return 'until="finished" counts jobs, but a batch counts calls: remove until'
    return None


def _find_problem_of_list(options: _Options, function: JobFunction) -> str | None:
    parameters = function.parameters
    if not parameters.ordered:
        return "batch needs a first parameter for the items, such as `ids: list[int]`"
    name = parameters.ordered[0]
    if not _may_be_list(parameters.signature.parameters[name]):
        return (
            f"batch passes a list to the first parameter, but {name} is not annotated as one: "
            f"put the items first, as in `ids: list[int]`, and enqueue [item]"
        )
    key_sources = [("by", limit.by) for limit in limits_as_tuple(options.limit)]
    for option, source in (*key_sources, ("share", options.share)):
        if _reads_only(source, name):
            return (
                f"{option} must not depend on {name}, because a call joins the lists of many "
                "jobs: pass the value as a parameter of its own"
            )
    return None


def _find_problem_of_unique_key(
    unique: UniquenessOptions | None, function: JobFunction
) -> str | None:
    # A line runs all of its jobs. Each other policy discards a job, and with it other items.
    if unique is None or (unique.if_duplicate is IfDuplicate.WAIT and unique.debounce is None):
        return None
    name = function.parameters.ordered[0]
    if callable(unique.key) and function.parameters.may_pass_to(unique.key, name):
        return None
    return (
        f"the unique key does not depend on {name}, so the items of a duplicate would be lost: "
        f'build the key from {name}, or pass if_duplicate="wait" without debounce'
    )


def _find_problem_of_result(function: JobFunction) -> str | None:
    annotation = read_return_annotation(function.run_function)
    members = get_args(annotation) if get_origin(annotation) is Union else (annotation,)
    if not any(map(_has_several_values, members)):
        return None
    return (
        "the jobs of a batch have no results, so nobody would read what the function returns: "
        "annotate it with -> None, and report a failed item with ctx.fail(item, error)"
    )


def _has_several_values(annotation: object) -> bool:
    """Return whether an annotation names a collection or an iterator."""
    kind = get_origin(annotation) or annotation
    if not inspect.isclass(kind) or issubclass(kind, str | bytes | Enum):
        return False
    return kind in {Iterable, AsyncIterable} or issubclass(
        kind, Collection | Iterator | AsyncIterator
    )


def _may_be_list(parameter: inspect.Parameter) -> bool:
    """Return whether a parameter may accept a list. An unclear annotation counts as yes."""
    if is_annotated_as(parameter, list):  # The type of the items may be imported lazily.
        return True
    annotation = read_annotation(parameter)
    kind = get_origin(annotation) or annotation
    if kind in {inspect.Parameter.empty, Any} or not inspect.isclass(kind):
        return True
    # A class of ``typing``, such as ``Union``, is unclear too. A base, such as ``Sequence``, fits.
    return kind.__module__ == "typing" or issubclass(list, kind)


def _reads_only(source: object, name: str) -> bool:
    """Return whether ``source`` is the parameter ``name``, or a function of only that one."""
    if not callable(source):
        return source == name
    return [parameter.name for parameter in get_function_parameters(source)] == [name]
