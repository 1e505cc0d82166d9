"""Generates the tables in ``docs/reference`` from the code: settings, commands and more.

``python -m tests.tools.reference`` writes them.
"""

import ast
import os
import re
from argparse import SUPPRESS, Action, ArgumentParser
from collections import Counter
from collections.abc import Iterator
from dataclasses import fields
from functools import cache
from importlib import import_module

import django
from django.apps import apps

from tests.support.paths import ROOT

PAGES = [
    ROOT / "docs" / "reference" / f"{name}.md"
    for name in ("api", "settings", "commands", "checks", "permissions")
]
API = ROOT / "docs" / "reference" / "api"
DOCUMENTED_TYPES = {
    **{name: name for name in ("bool", "float", "int", "str")},
    **dict.fromkeys(("Mapping", "JobRetention", "Retention", "Retry"), "dict"),
    **dict.fromkeys(("MailSettings", "ArgumentMaskingSettings", "SentrySettings"), "dict"),
    "DottedPath": "str",
    "QueueOrder": "list or dict",
    "timedelta": "duration",
    "tuple": "list",
}
#: The checks whose messages say too little without the values from a project.
CHECK_MEANINGS = {
    "E031": "The database for jobs is not PostgreSQL, MySQL, MariaDB or SQLite.",
    "E041": "`TASKS` uses Backwave's backend, but `backwave_django` is not in `INSTALLED_APPS`.",
    "E042": "Backwave's backend in `TASKS` has `OPTIONS`, but takes none.",
    "E062": "The MySQL or MariaDB connection does not use READ COMMITTED, `utf8mb4` and UTC.",
    "E063": "The server is older than MySQL 8.4 or MariaDB 10.11.5.",
    "E064": (
        "A setting of the MySQL or MariaDB server is not compatible with Backwave, such as "
        "`binlog_format = STATEMENT`, `sql_safe_updates` or a small `max_allowed_packet`."
    ),
    "E071": "Workers cannot run one of your Celery tasks or schedules.",
    "I041": "A Celery task may outlast the `SHUTDOWN_TIMEOUT` of its pool of processes.",
    "I044": "Your Celery queue named `default` merges with Celery's default queue.",
    "W002": 'SQLite is not set up for multiple threads, and can fail with "database is locked".',
    "W005": "Django's connection pool allows fewer connections than a group's jobs may need.",
    "W011": "A backend in `TASKS` allows a queue that no group serves.",
    "W040": "Backwave is not tested with your version of Celery.",
    "E114": "A Celery app uses `backwave://`, but Django's settings do not name it.",
    "W045": "`CELERY_BROKER_URL` is `backwave://`, but Celery sends its tasks to another broker.",
    "W060": "A setting such as `LIMITS` names a queue that no group serves.",
    "W070": "Settings such as `BACKWAVE_TIMEOUT` are ignored. Put them in the `BACKWAVE` dict.",
    "W076": "A router puts Backwave's tables in a database other than the one that stores jobs.",
    "W077": "A job type's declaration may not do what you mean.",
    "W090": (
        "A database setting lets a crash or power failure lose the latest commits. Jobs then "
        "disappear or run again, even with `at_most_once`."
    ),
    "W091": (
        "A database setting lets a crash or a storage error corrupt the data. Any job may then "
        "disappear or run again, even with `at_most_once`."
    ),
    "W092": (
        "The isolation level is unsuitable. Above READ COMMITTED on PostgreSQL, long atomic jobs "
        "cannot commit, and unique keys can miss duplicates. With SQLite's `read_uncommitted`, "
        "jobs are visible before they are committed."
    ),
    "W095": "A group's `QUEUES` has a name with `*`, which is not a wildcard.",
}
TABLE = re.compile(r"(<!-- table: (\w+) -->\n).*?(<!-- end -->)", re.DOTALL)


def regenerate_tables(text: str) -> str:
    """Return a page's text with its tables generated again from the code."""
    from tests.tools.reference_api import table_of_contents  # noqa: PLC0415 - after Django's setup

    tables = {
        **settings_tables(),
        "api": table_of_contents(),
        "commands": "\n\n".join(command_sections()),
        "checks": check_list(),
        "permissions": permission_list(),
        "setting_checks": setting_check_list(),
    }
    return TABLE.sub(lambda match: f"{match[1]}\n{tables[match[2]]}\n\n{match[3]}", text)


def settings_tables() -> dict[str, str]:
    """Return a table for each section of the settings."""
    from backwave_django.conf import Config, GroupSettings, config  # noqa: PLC0415 - after Django's setup
    from backwave_django.core.lifecycle.retention import Retention  # noqa: PLC0415 - as above
    from backwave_django.core.lifecycle.retries import Retry  # noqa: PLC0415 - as above

    sections = (
        Config,
        config.MailSettings,
        config.ArgumentMaskingSettings,
        config.SentrySettings,
        Retry,
        Retention,
    )
    tables = {section.__name__: settings_table(section) for section in sections}
    return {**tables, "GroupSettings": settings_table(GroupSettings, parent_section=Config)}


def settings_table(section: type, *, parent_section: type | None = None) -> str:
    """Return the settings of a section as a table in Markdown."""
    from backwave_django.conf.reference import iter_settings_with_defaults  # noqa: PLC0415 - after Django's setup
    from backwave_django.core.settings.fields import get_declared_settings  # noqa: PLC0415 - as above

    settings_with_defaults = iter_settings_with_defaults(section, parent_section)
    types = {field.name: field.type for field in fields(section)}
    inherited = get_declared_settings(parent_section) if parent_section else ()
    rows = (
        f"| `{item.key}` | {_documented_type(types[item.attribute])} | {value} | "
        f"{'As for the [project](#project).' if item in inherited else item.meaning} |"
        for item, value in settings_with_defaults
    )
    return "\n".join(("| Setting | Type | Default | Meaning |", "| --- | --- | --- | --- |", *rows))


def _documented_type(annotation: object) -> str:
    """Return the type that users write in the settings, for a field with this annotation."""
    first = re.split(r"\[| \|", str(annotation))[0]
    return DOCUMENTED_TYPES[re.findall(r"\w+", first)[-1]]


def setting_check_list() -> str:
    """Return a list of the checks that report a wrong value in ``BACKWAVE``."""
    from backwave_django import conf  # noqa: PLC0415 - after Django's setup
    from backwave_django.core.settings.fields import get_declared_settings  # noqa: PLC0415 - as above

    meanings = {conf._ROOT_SETTING_PATH.check: "`BACKWAVE` is invalid, or has an unknown key."}
    meanings |= {
        setting.check: f"`{setting.key}` is invalid."
        for section in (conf.Config, conf.GroupSettings)
        for setting in get_declared_settings(section)
        if setting.check
    }
    return "\n".join(f"- `backwave.{key}`: {meanings[key]}" for key in sorted(meanings))


def command_sections() -> Iterator[str]:
    """Yield a section for each management command, and two for the options that they share."""
    from django.core.management import load_command_class  # noqa: PLC0415 - after Django's setup
    from django.core.management.base import BaseCommand  # noqa: PLC0415 - as above

    from backwave_django.monitor import FILTERS  # noqa: PLC0415 - as above

    common = {action.dest for action in BaseCommand().create_parser("", "")._actions}
    folder = ROOT / "backwave_django" / "management" / "commands"
    helps, options = {}, {}
    for name in sorted(path.stem for path in folder.glob("[!_]*.py")):
        command = load_command_class("backwave_django", name)
        parser: ArgumentParser = command.create_parser("manage.py", name)
        helps[name] = command.help
        options[name] = {
            f"- {_format_option(action)}: {_format_help(action)}": action
            for action in parser._actions
            if action.dest not in common and action.help != SUPPRESS
        }
    uses = Counter(line for lines in options.values() for line in lines)
    shared = {
        line: action
        for lines in options.values()
        for line, action in lines.items()
        if action.option_strings and uses[line] > 2
    }
    conditions = [line for line, action in shared.items() if action.dest in FILTERS]
    for name, lines in options.items():
        shared_options = ["the [conditions](#conditions)"] if conditions[0] in lines else []
        shared_options += [
            f"`{action.option_strings[-1]}`"
            for line, action in lines.items()
            if line in shared and line not in conditions
        ]
        own_options = [line for line in lines if line not in shared]
        yield f"## {name}\n\n{helps[name]}"
        if own_options or shared_options:
            yield "\n".join(
                (
                    *own_options,
                    *([f"- Also: {', '.join(shared_options)}."] if shared_options else []),
                )
            )
    yield "## Conditions"
    yield "\n".join(conditions)
    yield "## Shared options"
    yield "\n".join(line for line in shared if line not in conditions)


def _format_option(action: Action) -> str:
    value = action.metavar or (action.dest.upper() if action.nargs != 0 else "")
    if isinstance(value, tuple):
        value = " ".join(value)
    if action.choices:
        value = ",".join(map(str, action.choices))
    name = action.option_strings[-1] if action.option_strings else ""
    return f"`{' '.join(filter(None, (name, value)))}`"


def _format_help(action: Action) -> str:
    text = " ".join((action.help or "").split()).replace("%%", "%")
    return text[:1].upper() + text[1:] + ("" if text.endswith((".", ")")) else ".")


def permission_list() -> str:
    """Return a list of the permissions, with their names in the admin."""
    from django.contrib.auth import management  # noqa: PLC0415 - after Django's setup

    all_permissions = [
        permission
        for model in apps.get_app_config("backwave").get_models()
        for permission in management._get_all_permissions(model._meta)  # type: ignore[attr-defined]
    ]
    views = [
        code for code, _ in all_permissions if code.startswith("view_") and code.count("_") == 1
    ]
    lines = (f"- `{code}`: {name}" for code, name in all_permissions if code not in views)
    return "\n".join((f"- To view: {', '.join(f'`{code}`' for code in views)}", *lines))


@cache
def check_list() -> str:
    """Return a list of the system checks with their messages."""
    from backwave_django.checks.settings import _describe_unserved_queues  # noqa: PLC0415 - after setup

    messages = {}
    for path in (ROOT / "backwave_django").rglob("*.py"):
        for node in ast.walk(ast.parse(path.read_text())):
            if isinstance(node, ast.Call):
                check_id = _string_literal(
                    {keyword.arg: keyword.value for keyword in node.keywords}.get("id")
                )
                if check_id.startswith("backwave.") and "…" not in check_id and node.args:
                    messages[check_id] = _string_literal(node.args[0])
    messages |= {f"backwave.{key}": meaning for key, meaning in CHECK_MEANINGS.items()}
    for check_id, user in (("backwave.W001", "…"), ("backwave.W044", "Celery")):
        messages[check_id] = _describe_unserved_queues(["…"], [user]).replace("'…'", "…")
    return "\n".join(f"- `{key}`: {messages[key]}" for key in sorted(messages))


def _string_literal(node: ast.expr | None) -> str:
    """Return the value of a string literal, with ``…`` for each interpolated part."""
    match node:
        case ast.Constant(value=str(value)):
            return value
        case ast.JoinedStr(values=parts):
            return "".join(map(_string_literal, parts))
        case None:
            return ""
        case _:
            return "…"


if __name__ == "__main__":
    os.environ.setdefault("DJANGO_SETTINGS_MODULE", "testproject.settings")
    django.setup()
    for page in PAGES:
        page.write_text(regenerate_tables(page.read_text()))
    for name, text in import_module("tests.tools.reference_api").render_pages().items():
        (API / f"{name}.md").write_text(text)
