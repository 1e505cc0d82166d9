"""Each Python block and each ``manage.py`` line of a guide has a test that reads it."""

import ast
from functools import cache

import pytest

from tests.release.docs.pages import GUIDES, Guide
from tests.support.paths import ROOT

#: The tests in tests/celery_broker/ run all blocks of this guide, with a real Celery.
LEFT_OUT = {"integrate/come-from-celery.md"}


@cache
def claims():
    """Return the page, method and arguments of each ``GUIDE.block`` and ``GUIDE.command``."""
    found = []
    for path in (ROOT / "tests").rglob("test_*.py"):
        source = path.read_text()
        if "tests.release.docs.pages" in source:
            found += claims_in(list(ast.walk(ast.parse(source))))
    return found


def claims_in(nodes):
    pages = {}
    for node in nodes:
        match node:
            case ast.Assign([ast.Name(name)], ast.Call(ast.Name("Guide"), [ast.Constant(page)])):
                pages[name] = page
    for node in nodes:
        match node:
            case ast.Call(ast.Attribute(ast.Name(name), "block" | "command" as method), arguments):
                if name in pages:
                    yield pages[name], method, [ast.literal_eval(each) for each in arguments]


def unclaimed(page):
    guide = Guide(page)
    claimed = [getattr(guide, how)(*what) for name, how, what in claims() if name == page]
    examples = (*guide.blocks("python", "pycon"), *guide.commands())
    return [each for each in examples if each not in claimed]


@pytest.mark.smoke
def test_each_example_has_a_test():
    pages = {f"{path.parent.name}/{path.name}" for path in GUIDES.glob("*/*.md")} - LEFT_OUT
    pages.add("../reference/cheat-sheet.md")
    assert {page: left for page in pages if (left := unclaimed(page))} == {}


def test_example_without_a_test_is_found(monkeypatch, tmp_path):
    monkeypatch.setattr("tests.release.docs.pages.GUIDES", tmp_path)
    (tmp_path / "new.md").write_text("```python\nx\n```\n```sh\npython manage.py check\n```\n")
    block, command = unclaimed("new.md")
    assert (block, command.line) == ("x\n", "python manage.py check")
    with pytest.raises(AssertionError, match="0 examples contain 'y'"):
        Guide("new.md").block("y")
