"""A job ends only where its history, its follow-ups and its children are seen to."""

import ast
import re

from tests.support.paths import ROOT

PACKAGE = ROOT / "backwave_django"
SETS_IT_IN_SQL = re.compile(r"(?:\bSET|,)\s+terminal_at\s*=(?!\s*NULL\b)")
ORM_WRITES = {"update", "create", "update_or_create"}


def sets_terminal_at(node):
    match node:
        case ast.Constant(value=str(text)):
            return bool(SETS_IT_IN_SQL.search(text))
        case ast.Call(func=ast.Attribute(attr=method), keywords=keywords) if method in ORM_WRITES:
            return any(keyword.arg == "terminal_at" for keyword in keywords)
        case ast.Attribute(attr="terminal_at", ctx=ast.Store()):
            return True
    return False


def test_only_the_two_reports_and_one_other_statement_end_a_job():
    sources = {path: path.read_text() for path in sorted(PACKAGE.rglob("*.py"))}
    found = [
        path.relative_to(PACKAGE).as_posix()
        for path, source in sources.items()
        if "terminal_at" in source
        for node in ast.walk(ast.parse(source))
        if sets_terminal_at(node)
    ]
    assert found == [
        "store/endings/finish.py",
        "store/report/portable.py",
        "store/report/postgresql.py",
    ], "to end a job, call store.endings.settling.end_jobs"
