"""Finds queries whose rows a resumed job would get in another order than it expects.

There are two such mistakes. ``ctx.chunks(Order.objects.order_by("total"))`` ignores that order. And
``zip(orders, parts)`` after a ``ctx.gather`` can pair the wrong items, because the replay has read
``orders`` again, while ``parts`` dates from the first run.
"""

import ast
from collections.abc import Iterator
from typing import Final, NamedTuple

from django.apps import apps
from django.db.models import Manager, Model

from backwave_django.checks.resumable.source import (
    FunctionSource,
    Mistake,
    get_method_name,
    get_receiver,
    iter_assignments,
    list_names,
    walk_scope,
)
from backwave_django.jobs.runtime.durable.chunks_by_pk import is_order_of_primary_key

#: The methods of a queryset that return a queryset, in the same order.
_REFINEMENTS: Final = {
    *("all", "filter", "exclude", "distinct", "annotate", "alias", "using"),
    *("select_related", "prefetch_related", "only", "defer"),
}
#: The methods after which iterating a queryset still gives one item for each row.
_LISTINGS: Final = {*_REFINEMENTS, "order_by", "values", "values_list"}


class Query(NamedTuple):
    """A chain of method calls on a manager. ``model`` is ``None`` for a related manager."""

    model: type[Model] | None
    calls: tuple[ast.Call, ...]


def read_query(source: FunctionSource, node: ast.expr) -> Query | None:
    """Return the query that an expression stands for, if it begins at a model's manager.

    ``Order.objects.filter(...).order_by(...)`` has the model ``Order`` and two calls. A query can
    also begin at a related manager, as in ``Order.objects.get(...).items``.
    """
    node = source.expand(node)
    if isinstance(manager := source.resolve(node), Manager):
        return Query(manager.model, ())
    if isinstance(node, ast.Call) and get_method_name(node):
        query = read_query(source, get_receiver(node))
        return query and Query(query.model, (*query.calls, node))
    if isinstance(node, ast.Attribute):
        row = read_query(source, node.value)
        if row and row.calls and get_method_name(row.calls[-1]) in {"get", "aget"}:
            return Query(None, ())
    return None


def find_ignored_orders(source: FunctionSource) -> Iterator[Mistake]:
    """Yield each ``order_by`` that ``ctx.chunks`` would replace with the primary key."""
    for statement in source.statements:
        if not isinstance(statement, ast.For):
            continue
        for loop in source.find_steps(source.expand(statement.iter), {"chunks"}):
            rows = get_argument(loop, 0, "rows")
            query = rows and read_query(source, rows)
            if query and (field := _find_order(query)):
                yield Mistake(
                    loop.lineno,
                    f"chunks() reads a queryset by primary key, and ignores order_by({field!r})",
                    "Remove order_by(). If the order matters, pass list(queryset) instead.",
                )


def _find_order(query: Query) -> str | None:
    """Return the field that a queryset is sorted by, unless that may be its primary key."""
    # The order is known only if nothing but refinements follows ``order_by``, nothing has reversed
    # the queryset, and the first field is a string literal.
    others = [call for call in query.calls if get_method_name(call) not in _REFINEMENTS]
    if not others or get_method_name(others[-1]) != "order_by":
        return None
    if any(get_method_name(call) == "reverse" for call in others):
        return None
    order_by = others[-1]
    field = order_by.args[0] if order_by.args else None
    if not (isinstance(field, ast.Constant) and isinstance(field.value, str)):
        return None
    names = [getattr(argument, "value", None) for argument in order_by.args]
    # A related manager's model is unknown, so the primary key of any model counts.
    models = apps.get_models() if query.model is None else [query.model]
    for model in models:
        if is_order_of_primary_key(model, names):
            return None
    return field.value


def find_zipped_queries(source: FunctionSource) -> Iterator[Mistake]:
    """Yield each ``zip`` of a gather's parts with rows that the replay has read anew."""
    for index, statement in enumerate(source.statements):
        for parts, value in iter_assignments(statement):
            gather = source.expand(value)
            if gather not in source.find_steps(value, {"gather", "agather"}):
                continue
            assert isinstance(gather, ast.Call)
            calls = get_argument(gather, 1, "calls")
            # A variable that is assigned more than once may no longer hold the parts.
            if calls is None or source.bindings[parts] != 1:
                continue
            inputs = list_names(source.expand(calls))
            for later in source.statements[index + 1 :]:
                yield from _find_zips(source, later, parts=parts, inputs=inputs)


def _find_zips(
    source: FunctionSource, statement: ast.stmt, *, parts: str, inputs: set[str]
) -> Iterator[Mistake]:
    """Yield the mistaken ``zip`` calls in one statement after a gather.

    ``parts`` is the variable with the gather's result. ``inputs`` are the variables from which its
    calls were built, such as ``orders`` in ``(ship.s(order.pk) for order in orders)``.
    """
    for call in walk_scope(statement):
        if not (isinstance(call, ast.Call) and ast.unparse(call.func) == "zip"):
            continue
        if not any(_is_made_of(source, argument, parts) for argument in call.args):
            continue
        for rows in call.args:
            if isinstance(rows, ast.Name) and rows.id in inputs and _may_change(source, rows):
                yield Mistake(
                    call.lineno,
                    f"{rows.id} is read again after the gather, so zip() can pair a result with "
                    "the wrong row",
                    "Read the list of primary keys in ctx.remember(), and gather over that list.",
                )


def _is_made_of(source: FunctionSource, node: ast.expr, parts: str) -> bool:
    """Return whether an expression is the variable ``parts``, or a comprehension over it."""
    value = source.expand(node)
    if isinstance(value, ast.ListComp | ast.GeneratorExp):
        node = value.generators[0].iter
    return ast.unparse(node) == parts


def _may_change(source: FunctionSource, node: ast.expr) -> bool:
    """Return whether an expression lists the rows of a query, which a replay may find changed.

    A filter such as ``pk__in=ids``, on any unique field, counts as selecting the same rows again.
    """
    node = source.expand(node)
    if isinstance(node, ast.ListComp):
        return _may_change(source, node.generators[0].iter)
    if isinstance(node, ast.Subscript) and isinstance(node.slice, ast.Slice):
        return _may_change(source, node.value)
    if isinstance(node, ast.Call) and ast.unparse(node.func) in {"list", "tuple"}:
        return any(_may_change(source, argument) for argument in node.args)
    query = read_query(source, node)
    if query is None or not query.calls or get_method_name(query.calls[-1]) not in _LISTINGS:
        return False
    lookups = {keyword.arg for call in query.calls for keyword in call.keywords}
    fields = () if query.model is None else query.model._meta.fields  # noqa: SLF001 - Django's API
    keys = {"pk", "id", *(field.attname for field in fields if field.unique)}
    return lookups.isdisjoint(f"{key}__in" for key in keys)


def get_argument(call: ast.Call, position: int, name: str) -> ast.expr | None:
    """Return the argument of a call at a position or with a name, or ``None``."""
    if position < len(call.args):
        return call.args[position]
    return next((keyword.value for keyword in call.keywords if keyword.arg == name), None)
