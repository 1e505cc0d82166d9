"""Finds an enqueue, a new row or an email that each replay would repeat."""

import ast
import inspect
from collections.abc import Iterator
from typing import Final

from django.core import mail
from django.db.models import Manager, QuerySet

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
        if not isinstance(statement, ast.Expr | ast.Assign | ast.AnnAssign):
            continue
        rest = source.statements[index + 1 :]
        if not any(source.find_steps(later, WAIT_METHODS) for later in rest):
            return
        for call in walk_scope(statement, skipped=_CONDITIONAL):
            if isinstance(call, ast.Call) and _has_repeated_effect(source, call):
                yield Mistake(
                    call.lineno,
                    f"{ast.unparse(call.func)}() runs again after each later wait",
                    "Move the call into a function, and pass that to ctx.remember(), or to "
                    "ctx.aremember() in an async job.",
                )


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
    # A test of the job's arguments alone has the same result in each replay.
    for node in walk_scope(statement):
        if isinstance(node, ast.Try | ast.For | ast.While | ast.Match | ast.With):
            return True
        if isinstance(node, ast.If):
            reads_state = any(
                isinstance(each, ast.Call | ast.Attribute) for each in ast.walk(node.test)
            )
            if reads_state or not list_names(node.test) <= source.parameters - set(source.bindings):
                return True
    return False


def _has_repeated_effect(source: FunctionSource, call: ast.Call) -> bool:
    method = get_method_name(call)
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


def _adds_rows(source: FunctionSource, call: ast.Call) -> bool:
    manager = source.resolve(get_receiver(call))
    if not isinstance(manager, Manager):
        return False
    if any(keyword.arg in {"ignore_conflicts", "update_conflicts"} for keyword in call.keywords):
        return False
    method = get_method_name(call)
    if method.endswith("bulk_create") and (call.args[2:] or _has_unpacked_keywords(call)):
        return False
    # The function may replace its rows, and a project's own method may look for them first.
    if any(get_method_name(node) in {"delete", "adelete"} for node in ast.walk(source.definition)):
        return False
    return inspect.unwrap(getattr(type(manager), method)) is getattr(QuerySet, method)


def _has_unpacked_keywords(call: ast.Call) -> bool:
    return any(keyword.arg is None for keyword in call.keywords)
