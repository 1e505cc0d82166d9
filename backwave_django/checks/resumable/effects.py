"""Finds an enqueue, a new row or an email that each replay would repeat.

After a wait, a job function runs again from the top, so this sends two emails::

    send_mail(...)
    ctx.wait_for("approval")

A finding stops the project from starting, so only certain mistakes count. That is why most
functions below give up on a call that may be harmless, such as an enqueue with a unique key. They
also give up on a call with ``**kwargs``, which may hide such a key, and whose ``arg`` is ``None``.
"""

import ast
import inspect
import sys
from collections.abc import Iterator
from typing import Final

from django.core import mail
from django.db.models import AutoField, Manager, Model, QuerySet

from backwave_django.checks.resumable.queries import read_query
from backwave_django.checks.resumable.source import (
    FunctionSource,
    Mistake,
    get_method_name,
    get_receiver,
    list_names,
    walk_scope,
)
from backwave_django.jobs.declare.job_type import JobType
from backwave_django.jobs.runtime.context import WAIT_METHODS
from backwave_django.jobs.validators import DECLARATION_ATTRIBUTE, is_task

ENQUEUES: Final = {"enqueue", "aenqueue", "enqueue_many", "aenqueue_many", "on_commit"}
CREATES: Final = {"create", "acreate", "bulk_create", "abulk_create"}
CELERY_SENDS: Final = {"delay", "delay_on_commit", "apply_async"}
_UNFILTERED: Final = {"all", "order_by", "values", "values_list", "only", "iterator"}
_MAIL_FUNCTIONS: Final = ("send_mail", "send_mass_mail", "mail_admins", "mail_managers")
#: The expressions of which a part may not be evaluated.
_CONDITIONAL: Final = (
    ast.IfExp,
    ast.BoolOp,
    ast.GeneratorExp,
    ast.ListComp,
    ast.SetComp,
    ast.DictComp,
)


def find_repeated_effects(source: FunctionSource) -> Iterator[Mistake]:
    """Yield each side effect that stands unconditionally before a wait."""
    for index, statement in enumerate(source.statements):
        if may_return_in_replay(source, statement):
            return
        rest = source.statements[index + 1 :]
        for call in _iter_calls_before_waits(source, statement, rest):
            if has_repeated_effect(source, call):
                yield Mistake(
                    call.lineno,
                    f"{ast.unparse(call.func)}() runs again after each later wait",
                    "Move the call into a function, and pass that to ctx.remember(), or to "
                    "ctx.aremember() in an async job.",
                )


def _iter_calls_before_waits(
    source: FunctionSource, statement: ast.stmt, rest: list[ast.stmt]
) -> Iterator[ast.Call]:
    """Yield the calls that a statement makes in each replay, if the ``rest`` has a wait.

    The calls in a loop or a list comprehension count only if a replay gets the same items.
    """
    if isinstance(statement, ast.For) and _has_same_items(source, statement.iter):
        for index, inner in enumerate(statement.body):
            if may_leave(inner):
                return
            yield from _iter_calls_before_waits(
                source, inner, [*statement.body[index + 1 :], *rest]
            )
    elif any(source.find_steps(later, WAIT_METHODS) for later in rest):
        yield from iter_certain_calls(statement)
        listing = statement.value if isinstance(statement, ast.Expr | ast.Assign) else None
        if isinstance(listing, ast.ListComp) and all(
            not loop.ifs and _has_same_items(source, loop.iter) for loop in listing.generators
        ):
            yield from iter_certain_calls(ast.Expr(listing.elt))


def _has_same_items(source: FunctionSource, items: ast.expr) -> bool:
    """Return whether a replay loops over these items again. A filter may leave some out."""
    if query := read_query(source, items):
        is_unfiltered = all(get_method_name(call) in _UNFILTERED for call in query.calls)
        deletes = any(get_method_name(node) == "delete" for node in ast.walk(source.definition))
        return (
            is_unfiltered
            and not deletes
            and query.model is not None
            and _is_plain_manager(query.model)
        )
    return source.is_same_in_each_attempt(items)


def _is_plain_manager(model: type[Model]) -> bool:
    """Return whether no manager of a model adds a filter of its own."""
    managers = model._meta.managers  # noqa: SLF001 - Django's API
    return all(type(each).get_queryset is Manager.get_queryset for each in managers)


def may_leave(statement: ast.stmt) -> bool:
    """Return whether a statement may skip the rest of its loop's body."""
    return any(
        isinstance(node, ast.Continue | ast.Break | ast.Return) for node in walk_scope(statement)
    )


def iter_certain_calls(statement: ast.stmt) -> Iterator[ast.Call]:
    """Yield the calls that a simple statement makes under no condition."""
    if isinstance(statement, ast.Expr | ast.Assign | ast.AnnAssign):
        for node in walk_scope(statement, skipped=_CONDITIONAL):
            if isinstance(node, ast.Call):
                yield node


def sends_mail(source: FunctionSource, call: ast.Call) -> bool:
    """Return whether a call sends an email with Django's own functions or classes."""
    if get_method_name(call) == "send":
        message = source.expand(get_receiver(call))
        if isinstance(message, ast.Call):
            kind = source.resolve(message.func)
            return kind is mail.EmailMessage or kind is mail.EmailMultiAlternatives
    function = source.resolve(call.func)
    return any(function is getattr(mail, name) for name in _MAIL_FUNCTIONS)


def may_return_in_replay(source: FunctionSource, statement: ast.stmt) -> bool:
    """Return whether a statement may be a guard that keeps a replay from the code after it."""
    if not any(isinstance(node, ast.Return) for node in walk_scope(statement)):
        return False
    # ``if order.is_mailed: return`` may be such a guard, and so may a return in any other compound
    # statement. ``if dry_run: return`` is not, because a test of parameters that are never
    # reassigned has the same result in each replay.
    for node in walk_scope(statement):
        if isinstance(node, ast.Try | ast.For | ast.While | ast.Match | ast.With):
            return True
        if isinstance(node, ast.If):
            reads_state = any(
                isinstance(each, ast.Call | ast.Attribute) for each in ast.walk(node.test)
            )
            unchanged_parameters = source.parameters - set(source.bindings)
            if reads_state or not list_names(node.test) <= unchanged_parameters:
                return True
    return False


def has_repeated_effect(source: FunctionSource, call: ast.Call) -> bool:
    """Return whether making a call twice certainly does its work twice."""
    method = get_method_name(call)
    if method in CELERY_SENDS:
        return _sends_celery_task(source, call)
    if method in {"save", "asave"}:
        return _saves_new_row(source, call)
    if method in ENQUEUES:
        return _is_job_without_key(source, get_receiver(call))
    if method in CREATES:
        return _adds_rows(source, call)
    return sends_mail(source, call)


def _is_job_without_key(source: FunctionSource, node: ast.expr) -> bool:
    node = source.expand(node)
    if isinstance(node, ast.Call) and get_method_name(node) in {"options", "using", "s"}:
        if any(keyword.arg in {"unique", None} for keyword in node.keywords):
            return False
        return _is_job_without_key(source, get_receiver(node))
    target = source.resolve(node)
    if is_task(target):
        # ``job_of`` would register the task, or raise for one of another backend.
        declaration = getattr(target.func, DECLARATION_ATTRIBUTE, None)
        return declaration is None or declaration.unique is None
    return isinstance(target, JobType) and target.unique is None


def _sends_celery_task(source: FunctionSource, call: ast.Call) -> bool:
    celery = sys.modules.get("celery")
    task = source.resolve_celery_task(get_receiver(call))
    if celery is None or not isinstance(task, celery.Task):
        return False
    if get_method_name(call) == "apply_async" and any(
        k.arg in {"task_id", None} for k in call.keywords
    ):
        return False
    # A base class such as that of celery-singleton drops duplicates.
    return (
        type(task).apply_async is celery.Task.apply_async and type(task).delay is celery.Task.delay
    )


def _saves_new_row(source: FunctionSource, call: ast.Call) -> bool:
    """Return whether this is the ``save()`` of a new instance that gets a new key each time."""
    row = source.expand(get_receiver(call))
    if not isinstance(row, ast.Call) or row.args or _has_unpacked_keywords(row):
        return False
    model = source.resolve(row.func)
    if not (isinstance(model, type) and issubclass(model, Model)) or model.save is not Model.save:
        return False
    key = model._meta.pk  # noqa: SLF001 - Django's API
    has_random_key = inspect.isfunction(key.default) and key.default.__module__ == "uuid"
    if not (isinstance(key, AutoField) or has_random_key):
        return False
    # If the function sets the key itself, the second save only updates the row. If it deletes
    # anything, it may be replacing the row.
    names = {"pk", key.name, key.attname}
    for node in ast.walk(source.definition):
        is_assigned = (
            isinstance(node, ast.Attribute)
            and isinstance(node.ctx, ast.Store)
            and node.attr in names
        )
        if is_assigned or get_method_name(node) in {"delete", "adelete"}:
            return False
    return names.isdisjoint(keyword.arg for keyword in row.keywords)


def _adds_rows(source: FunctionSource, call: ast.Call) -> bool:
    manager = source.resolve(get_receiver(call))
    if not isinstance(manager, Manager):
        return False
    if any(keyword.arg in {"ignore_conflicts", "update_conflicts"} for keyword in call.keywords):
        return False
    method = get_method_name(call)
    # ``ignore_conflicts`` may also be passed by position, as the third argument.
    if method.endswith("bulk_create") and (call.args[2:] or _has_unpacked_keywords(call)):
        return False
    # The function may replace its rows, and a project's own method may look for them first.
    if any(get_method_name(node) in {"delete", "adelete"} for node in ast.walk(source.definition)):
        return False
    return inspect.unwrap(getattr(type(manager), method)) is getattr(QuerySet, method)


def _has_unpacked_keywords(call: ast.Call) -> bool:
    return any(keyword.arg is None for keyword in call.keywords)
