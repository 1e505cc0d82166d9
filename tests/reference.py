"""The tables in ``docs/reference``, which come from the code: settings, commands and more.

``python -m tests.reference`` writes them.
"""

import ast
import os
import re
from argparse import SUPPRESS, Action, ArgumentParser
from collections.abc import Iterator
from pathlib import Path

import django
from django.apps import apps

ROOT = Path(__file__).resolve().parent.parent
PAGES = [
    *(
        ROOT / "docs" / "reference" / f"{name}.md"
        for name in ("api", "settings", "commands", "checks", "permissions")
    ),
    ROOT / "docs" / "how-to" / "take-messages.md",
]
TABLE = re.compile(r"(<!-- table: (\w+) -->\n).*?(<!-- end -->)", re.DOTALL)


def renewed(text: str) -> str:
    """Return the page with its tables as the code has them."""
    from tests.reference_api import api  # noqa: PLC0415 - after Django's setup

    tables = {
        **settings(),
        "api": api(),
        "commands": "\n\n".join(commands()),
        "checks": checks(),
        "permissions": permissions(),
        "setting_checks": setting_checks(),
        "consumer": example("management/commands/consume.py"),
        "broker_settings": example("settings.py", start="BROKER_URL"),
        "publisher": example("jobs.py"),
    }
    return TABLE.sub(lambda found: f"{found[1]}\n{tables[found[2]]}\n\n{found[3]}", text)


def settings() -> dict[str, str]:
    """Return a table for each section of the settings."""
    from backwave_django.conf import Config, GroupSettings  # noqa: PLC0415 - after Django's setup
    from backwave_django.conf.reference import table  # noqa: PLC0415 - as above
    from backwave_django.core.jobs.retention import Retention  # noqa: PLC0415 - as above
    from backwave_django.core.jobs.retries import Retry  # noqa: PLC0415 - as above

    tables = {section.__name__: table(section) for section in (Config, Retry, Retention)}
    return {**tables, "GroupSettings": table(GroupSettings, around=Config)}


def setting_checks() -> str:
    """Return a table of the checks that report a wrong value in ``BACKWAVE``."""
    from backwave_django import conf  # noqa: PLC0415 - after Django's setup
    from backwave_django.core.settings.fields import settings_of  # noqa: PLC0415 - as above

    found = {conf._TOP.check: {"`BACKWAVE` itself, or an unknown key in it"}}
    for each in (*settings_of(conf.Config), *settings_of(conf.GroupSettings)):
        if each.check:
            found.setdefault(each.check, set()).add(f"`{each.key}`")
    rows = (f"| `backwave.{key}` | {', '.join(sorted(found[key]))} |" for key in sorted(found))
    return "\n".join(("| Check | Setting |", "| --- | --- |", *rows))


def example(path: str, *, start: str = "") -> str:
    """Return the code of a file of the broker example, from the first line with ``start``."""
    code = (ROOT / "testproject" / "broker" / path).read_text()
    first = code.index(f"\n{start}") + 1 if start else 0
    return f"```python\n{code[first:]}```"


def commands() -> Iterator[str]:
    """Yield a section for each management command, with the options that are its own."""
    from django.core.management import load_command_class  # noqa: PLC0415 - after Django's setup
    from django.core.management.base import BaseCommand  # noqa: PLC0415 - as above

    common = {action.dest for action in BaseCommand().create_parser("", "")._actions}
    folder = ROOT / "backwave_django" / "management" / "commands"
    for name in sorted(path.stem for path in folder.glob("[!_]*.py")):
        command = load_command_class("backwave_django", name)
        parser: ArgumentParser = command.create_parser("manage.py", name)
        shown = [a for a in parser._actions if a.dest not in common and a.help != SUPPRESS]
        yield f"## {name}\n\n{command.help}"
        if shown:
            rows = "\n".join(f"| {_spelled(action)} | {_help(action)} |" for action in shown)
            yield f"| Option | Meaning |\n| --- | --- |\n{rows}"


def _spelled(action: Action) -> str:
    value = action.metavar or (action.dest.upper() if action.nargs != 0 else "")
    if isinstance(value, tuple):
        value = " ".join(value)
    if action.choices:
        value = ",".join(map(str, action.choices))
    name = action.option_strings[-1] if action.option_strings else ""
    return f"`{' '.join(filter(None, (name, value)))}`"


def _help(action: Action) -> str:
    text = " ".join((action.help or "").split()).replace("%%", "%").replace("|", "\\|")
    return text[:1].upper() + text[1:] + ("" if text.endswith((".", ")")) else ".")


def permissions() -> str:
    """Return a table of the permissions, with their names in the admin."""
    from django.contrib.auth import management  # noqa: PLC0415 - after Django's setup

    rows = "\n".join(
        f"| `backwave.{code}` | {name} |"
        for model in apps.get_app_config("backwave").get_models()
        for code, name in management._get_all_permissions(model._meta)  # type: ignore[attr-defined]
    )
    return f"| Permission | Name in the admin |\n| --- | --- |\n{rows}"


def checks() -> str:
    """Return a table of the system checks: the first sentence of each, and what to do."""
    from backwave_django.checks import atomic  # noqa: PLC0415 - after Django's setup
    from backwave_django.checks.settings import _warn_of_unserved  # noqa: PLC0415 - as above

    found = {}
    for path in (ROOT / "backwave_django").rglob("*.py"):
        for node in ast.walk(ast.parse(path.read_text())):
            if isinstance(node, ast.Call):
                values = {keyword.arg: keyword.value for keyword in node.keywords}
                number = _text(values.get("id"))
                if number.startswith("backwave.") and "…" not in number and node.args:
                    found[number] = [_text(node.args[0]), _text(values.get("hint"))]
    # These texts are not literals in the call.
    found["backwave.I001"][0] = "A setting has a [deprecated form](../how-to/upgrade.md)."
    found["backwave.E035"][1] = atomic.ONE_PUMP
    found["backwave.W001"][0] = _warn_of_unserved("…", ["…"]).replace("'…'", "…")
    rows = "\n".join(f"| `{number}` | {' | '.join(found[number])} |" for number in sorted(found))
    return f"| Check | Says | Hint |\n| --- | --- | --- |\n{rows}"


def _text(node: ast.expr | None) -> str:
    """Return a text of the code, with ``…`` for what is filled in."""
    match node:
        case ast.Constant(value=str(value)):
            return value.replace("|", "\\|")
        case ast.JoinedStr(values=parts):
            return "".join(map(_text, parts))
        case None:
            return ""
        case _:
            return "…"


if __name__ == "__main__":
    os.environ.setdefault("DJANGO_SETTINGS_MODULE", "testproject.settings")
    django.setup()
    for page in PAGES:
        page.write_text(renewed(page.read_text()))
