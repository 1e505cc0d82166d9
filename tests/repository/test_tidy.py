"""The house rules that no linter checks."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.paths import ROOT

FOLDERS = ("backwave_django", "tests", "testproject")

Function = ast.FunctionDef | ast.AsyncFunctionDef


def sources(*folders: str) -> list[Path]:
    """Python files of ``folders``, without what Django generates and what runs leave behind."""
    found = [path for folder in folders for path in (ROOT / folder).rglob("*.py")]
    return sorted(path for path in found if not {"migrations", "var"} & set(path.parts))


def functions(path: Path) -> Iterator[Function]:
    nodes: list[ast.AST] = [ast.parse(path.read_text())]
    while nodes:
        node = nodes.pop()
        if isinstance(node, Function):
            yield node
        # Most nodes are in expressions, which cannot contain a def.
        nodes += (child for child in ast.iter_child_nodes(node) if not isinstance(child, ast.expr))


def named(path: Path) -> str:
    return str(path.relative_to(ROOT))


def test_package_holds_no_stub():
    stubs = [
        f"{named(path)}:{function.lineno} {function.name}"
        for path in sources("backwave_django")
        for function in functions(path)
        if is_stub(function)
    ]
    assert stubs == []


def test_package_writes_its_conditions_as_if_statements():
    folded = [
        f"{named(path)}:{line} {form}"
        for path in sources("backwave_django")
        for line, form in folded_conditions(path.read_text())
    ]
    assert folded == []


@pytest.mark.parametrize(
    ("code", "form"),
    [
        ("x = (a\n if b else c)", "a conditional expression that spans lines"),
        ("for x in a if b else (): f(x)", "a condition in a loop's head"),
        ("[x for x in ([] if b else a)]", "a condition in a loop's head"),
        ("for x in a[:1]: f(x)", "a loop over one item"),
        ("for x in a: raise E(x)", "a loop that never repeats"),
        ("x = a if b else c", None),
        ("for x in a:\n if x: continue\n return x", None),
    ],
)
def test_each_form_of_a_folded_condition_is_found(code, form):
    assert [found for _line, found in folded_conditions(code)] == ([form] if form else [])


def folded_conditions(code: str) -> Iterator[tuple[int, str]]:
    """The places where an expression or a loop stands for an ``if`` statement."""
    for node in ast.walk(ast.parse(code)):
        if isinstance(node, ast.IfExp) and node.lineno != node.end_lineno:
            yield node.lineno, "a conditional expression that spans lines"
        if not isinstance(node, ast.For | ast.AsyncFor | ast.comprehension):
            continue
        items = node.iter
        if isinstance(items, ast.IfExp) and (is_empty(items.body) or is_empty(items.orelse)):
            yield items.lineno, "a condition in a loop's head"
        elif isinstance(items, ast.Subscript) and ast.unparse(items.slice) in {":1", "-1:"}:
            yield items.lineno, "a loop over one item"
        elif not isinstance(node, ast.comprehension) and never_repeats(node):
            yield items.lineno, "a loop that never repeats"


def is_empty(expression: ast.expr) -> bool:
    return ast.unparse(expression) in {"()", "[]", "{}", "''", "set()", "frozenset()"}


def never_repeats(loop: ast.For | ast.AsyncFor) -> bool:
    if any(isinstance(node, ast.Continue) for node in ast.walk(loop)):
        return False
    return isinstance(loop.body[-1], ast.Raise | ast.Return | ast.Break)


def test_package_leaves_nothing_to_do_without_an_issue():
    marks = [
        f"{named(path)}:{number}"
        for path in sources("backwave_django")
        for number, line in enumerate(path.read_text().splitlines(), start=1)
        if "FIXME" in line or ("TODO" in line and "TODO(#" not in line)
    ]
    assert marks == []


def test_migrations_import_nothing_of_ours_but_their_own_helpers():
    migrations = [
        path
        for folder in FOLDERS
        for path in (ROOT / folder).rglob("migrations/*.py")
        if not path.name.startswith("test_")
    ]
    ours = [
        f"{named(path)} imports {module}"
        for path in migrations
        for module in imported(path)
        if module.split(".")[0] in {"", *FOLDERS} and ".migrations._" not in module
    ]
    assert ours == []


def test_package_hides_no_import_of_its_own_from_the_import_contracts():
    by_name = re.compile(r"(import_module|import_string|__import__)\(\s*f?\"backwave_django")
    hiding = [path for path in sources("backwave_django") if by_name.search(path.read_text())]
    assert hiding == []


def imported(path: Path) -> Iterator[str]:
    """The modules that ``path`` imports; a relative import is the empty name."""
    for node in ast.walk(ast.parse(path.read_text())):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            yield (node.module or "") if node.level == 0 else ""


def is_stub(function: Function) -> bool:
    """Whether ``function`` does nothing yet: ``pass`` alone, or raises NotImplementedError.

    A hook is not a stub if its error names it as one that subclasses must implement.
    """
    body = function.body
    if ast.get_docstring(function) is not None:
        body = body[1:]
    if len(body) != 1:
        return False
    statement = body[0]
    if isinstance(statement, ast.Raise) and statement.exc is not None:
        hook = f"NotImplementedError('Subclasses must implement {function.name}().')"
        raised = ast.unparse(statement.exc)
        return "NotImplementedError" in raised and raised != hook
    return isinstance(statement, ast.Pass)


def test_package_imports_typing_extensions_only_for_type_checkers():
    """It is not a dependency, and on newer Pythons none of our dependencies brings it."""
    at_run_time = re.compile(r"(?m)^(from|import) typing_extensions")
    assert [
        path for path in sources("backwave_django") if at_run_time.search(path.read_text())
    ] == []
