"""The static analysis that the rules of this package share. It never calls the job function.

``FunctionSource`` answers two questions about a name in the function's syntax tree. ``resolve``
gives the object of a name from outside, such as the model ``Order``. ``expand`` gives the
expression that was assigned to a local variable. Both give up when in doubt, so that no rule
reports correct code.
"""

import ast
import inspect
import sys
from collections import Counter
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from pathlib import PurePath
from types import FunctionType, LazyImportType, ModuleType
from typing import Any, Final, NamedTuple, TypeGuard

from django.db import transaction
from django.db.models.base import ModelBase

from backwave_django.jobs.runtime.context import current

Definition = ast.FunctionDef | ast.AsyncFunctionDef

_SCOPES: Final = (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef, ast.Lambda)
_CONSTANT_TYPES: Final = (str, int, tuple, PurePath)
_PURE_FUNCTIONS: Final = {
    *("range", "enumerate", "zip", "sorted", "list", "str", "len"),
    *("Path", "pathlib.Path", "os.path.join"),
}
_PLAIN_EXPRESSIONS: Final = (
    ast.Constant,
    ast.JoinedStr,
    ast.FormattedValue,
    ast.BinOp,
    ast.Tuple,
    ast.List,
)


class Mistake(NamedTuple):
    """What goes wrong in a line of a function's file, and how to put it right."""

    line: int
    problem: str
    cure: str


class FunctionSource:
    """A function's syntax tree, with the values of the names around the function.

    ``contexts`` are the expressions that hold the ``JobContext``, such as ``ctx`` or ``self.ctx``.
    """

    def __init__(
        self, definition: Definition, namespace: Mapping[str, object], contexts: Collection[str]
    ) -> None:
        self.definition: Final = definition
        self._contexts = contexts
        self.parameters: Final = {
            node.arg for node in ast.walk(definition.args) if isinstance(node, ast.arg)
        }
        #: How many statements assign or delete each local name.
        self.bindings: Final = Counter(
            node.id
            for node in ast.walk(definition)
            if isinstance(node, ast.Name) and not isinstance(node.ctx, ast.Load)
        )
        self._namespace = {
            name: value
            for name, value in (dict(namespace) | _find_local_names(definition)).items()
            if name not in self.bindings and name not in self.parameters
        }
        #: The statements that stand outside any condition, loop or ``try``.
        self.statements: Final = list(self._flatten(definition.body))
        self._values = {
            name: value
            for statement in self.statements
            for name, value in iter_assignments(statement)
            if self.bindings[name] == 1 and name not in self.parameters
        }

    def resolve(self, node: ast.AST) -> object:
        """Return the object that a dotted name from outside stands for, or else ``None``.

        A lazy object also gives ``None``, because even ``isinstance`` would run its code.
        """
        value = self._look_up(node)
        return None if _is_proxy(value) else value

    def resolve_celery_task(self, node: ast.AST) -> object:
        """Like ``resolve``, but evaluate the lazy proxy that Celery uses for a task."""
        value: Any = self._look_up(node)
        local = sys.modules.get("celery.local")
        if local is None or not issubclass(type(value), local.Proxy):
            return self.resolve(node)
        with suppress(Exception):  # Other checks report an app that cannot be loaded.
            return value.apply_async.__self__
        return None

    def _look_up(self, node: ast.AST) -> object:
        if isinstance(node, ast.Name):
            return _load(self._namespace.get(node.id))
        if isinstance(node, ast.Attribute):
            owner = self.resolve(node.value)
            if isinstance(owner, ModelBase | ModuleType):
                return getattr(owner, node.attr, None)
        return None

    def expand(self, node: ast.expr) -> ast.expr:
        """Return the value of a variable that is assigned only once, or else ``node`` itself."""
        if isinstance(node, ast.Name) and node.id in self._values:
            value = self._values[node.id]
            if (value.lineno, value.col_offset) < (node.lineno, node.col_offset):
                return self.expand(value)
        return strip_await(node)

    def find_steps(self, node: ast.AST, methods: Collection[str]) -> list[ast.Call]:
        """Return the calls of these methods of the context, outside any nested function."""
        return [
            call
            for call in walk_scope(node)
            if isinstance(call, ast.Call)
            and isinstance(call.func, ast.Attribute)
            and call.func.attr in methods
            and self.is_context(call.func.value)
        ]

    def is_loop_of_chunks(self, node: ast.AST) -> TypeGuard[ast.For]:
        """Return whether a node is a loop over ``ctx.chunks()``."""
        return isinstance(node, ast.For) and bool(
            self.find_steps(self.expand(node.iter), {"chunks"})
        )

    def is_same_in_each_attempt(self, node: ast.expr) -> bool:
        """Return whether an expression certainly depends on nothing that a replay could change."""
        node = self.expand(node)
        if isinstance(node, ast.Name):
            is_constant = isinstance(self.resolve(node), _CONSTANT_TYPES)
            return is_constant or (node.id in self.parameters and node.id not in self.bindings)
        if isinstance(node, ast.Attribute):
            is_job_id = node.attr == "job_id" and self.is_context(node.value)
            is_setting = ast.unparse(node.value) == "settings"
            return is_job_id or is_setting or isinstance(self.resolve(node), _CONSTANT_TYPES)
        if isinstance(node, ast.Call):
            if node in self.find_steps(node, {"remember", "aremember"}):
                return True
            is_pure = ast.unparse(node.func) in _PURE_FUNCTIONS and not node.keywords
            return is_pure and all(map(self.is_same_in_each_attempt, node.args))
        parts = [part for part in ast.iter_child_nodes(node) if isinstance(part, ast.expr)]
        return isinstance(node, _PLAIN_EXPRESSIONS) and all(
            map(self.is_same_in_each_attempt, parts)
        )

    def is_context(self, node: ast.expr) -> bool:
        """Return whether an expression is the context of the job."""
        node = self.expand(node)
        if isinstance(node, ast.Call):
            return self.resolve(node.func) is current
        return ast.unparse(node) in self._contexts

    def _flatten(self, body: list[ast.stmt]) -> Iterator[ast.stmt]:
        for statement in body:
            if isinstance(statement, ast.With) and all(map(self._is_plain, statement.items)):
                yield from self._flatten(statement.body)
            else:
                yield statement

    def _is_plain(self, item: ast.withitem) -> bool:
        """Return whether a ``with`` block is a transaction or a file, which hides no error."""
        call = item.context_expr
        if not isinstance(call, ast.Call):
            return False
        is_file = ast.unparse(call.func).rpartition(".")[2] == "open"
        return is_file or self.resolve(call.func) is transaction.atomic


def _load(value: object) -> object:
    """Return what a lazy import stands for. The job would import it too when it runs."""
    if type(value) is not LazyImportType:
        return value
    try:
        return value.resolve()
    except Exception:
        return None


def _is_proxy(value: object) -> bool:
    """Return whether an object reports the class of another one as its own."""
    return any("__class__" in vars(kind) for kind in type(value).__mro__ if kind is not object)


def read_namespace(function: FunctionType) -> dict[str, object]:
    """Return the globals of a function, and the variables of the functions around it."""
    namespace = dict(function.__globals__)
    for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
        namespace[name] = None
        with suppress(ValueError):  # The variable has no value yet.
            namespace[name] = cell.cell_contents
    return namespace


def _find_local_names(definition: Definition) -> dict[str, object]:
    """Return what a function imports or defines itself. An unknown value is ``None``."""
    names: dict[str, object] = {}
    for node in ast.walk(definition):
        if isinstance(node, ast.ImportFrom):
            module = None if node.level else sys.modules.get(node.module or "")
            for alias in node.names:
                names[alias.asname or alias.name] = inspect.getattr_static(module, alias.name, None)
        elif isinstance(node, Definition | ast.ClassDef) and node is not definition:
            names[node.name] = None
    return names


def walk_scope(node: ast.AST, *, skipped: tuple[type, ...] = ()) -> Iterator[ast.AST]:
    """Yield a node and its descendants, except for nested functions and ``skipped`` nodes."""
    if not isinstance(node, _SCOPES + skipped):
        yield node
        for child in ast.iter_child_nodes(node):
            yield from walk_scope(child, skipped=skipped)


def iter_assignments(node: ast.AST) -> Iterator[tuple[str, ast.expr]]:
    """Yield each variable that a statement assigns with ``=``, and the value that it gets."""
    if isinstance(node, ast.AnnAssign) and node.value:
        yield from _match_target(node.target, node.value)
    elif isinstance(node, ast.Assign):
        for target in node.targets:
            yield from _match_target(target, node.value)


def _match_target(target: ast.expr, value: ast.expr) -> Iterator[tuple[str, ast.expr]]:
    if isinstance(target, ast.Name):
        yield target.id, value
    elif isinstance(target, ast.Tuple) and isinstance(value, ast.Tuple):
        for item, item_value in zip(target.elts, value.elts, strict=False):
            yield from _match_target(item, item_value)


def list_names(node: ast.AST) -> set[str]:
    """Return the names that occur in a node."""
    return {each.id for each in ast.walk(node) if isinstance(each, ast.Name)}


def get_method_name(node: ast.AST) -> str:
    """Return ``"b"`` for a call ``a.b()``, and an empty string for any other node."""
    if isinstance(node, ast.Call) and isinstance(node.func, ast.Attribute):
        return node.func.attr
    return ""


def get_receiver(call: ast.Call) -> ast.expr:
    """Return the ``a`` of a call ``a.b()``."""
    assert isinstance(call.func, ast.Attribute)
    return call.func.value


def strip_await(node: ast.expr) -> ast.expr:
    """Return an expression without its ``await``."""
    return node.value if isinstance(node, ast.Await) else node
