"""What wire names, queue names and keys may look like."""

from __future__ import annotations

import inspect
import re
from typing import TYPE_CHECKING, Any, Final
from uuid import UUID

from django.apps import apps

from backwave_django.core.bounds import MAX_QUEUE_CHARS, MAX_WIRE_NAME_CHARS
from backwave_django.core.errors import InvalidDeclaration, InvalidOption
from backwave_django.core.texts import is_storable, trimmed

if TYPE_CHECKING:
    from collections.abc import Callable

    from typing_extensions import TypeIs

    from backwave_django.jobs.framework import Task
    from backwave_django.jobs.job_type import Declaration

_NAME: Final = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.:-]*", re.ASCII)
#: The modules of an app that every process imports to find jobs.
JOB_MODULES: Final = ("jobs", "tasks")
_LETTERS: Final = "letters, digits, '_', '.', ':' and '-', with a letter, digit or '_' first"


def check_wire_name(name: object) -> str:
    """Return ``name`` if it can be a wire name; else raise ``InvalidOption``."""
    return _checked("wire name", name, cap=MAX_WIRE_NAME_CHARS, example="orders.send_receipt")


def check_queue(name: object) -> str:
    """Return ``name`` if it can be a queue's; else raise ``InvalidOption``."""
    return _checked("queue", name, cap=MAX_QUEUE_CHARS, example="default")


def check_key(option: str, key: object, *, cap: int) -> str:
    """Return ``key`` if it can be a unique key or limit key; else raise ``InvalidOption``."""
    if not isinstance(key, str) or not 1 <= len(key) <= cap:
        raise InvalidOption(option, key, f"must be a text of 1 to {cap} characters")
    if not is_storable(key):
        raise InvalidOption(option, key, "must not contain NUL or lone surrogates")
    return str(key)


def as_name(option: str, value: object, *, hint: str) -> str | None:
    """Return a text, number or UUID as a text, and ``None`` as it is; else raise with ``hint``."""
    if value is None:
        return None
    if isinstance(value, bool) or not isinstance(value, str | int | UUID):
        raise InvalidOption(option, value, hint)
    return str(value)


def _checked(what: str, name: object, *, cap: int, example: str) -> str:
    text = trimmed(name) if isinstance(name, str) else ""
    if len(text) <= cap and _NAME.fullmatch(text):
        return text
    raise InvalidOption(what, name, f"must be at most {cap} {_LETTERS}, such as {example!r}")


def is_found(module: str) -> bool:
    """Tell whether every process imports this module, because jobs are looked for there."""
    app = apps.get_containing_app_config(module)
    if app is None:
        return False
    return module.removeprefix(f"{app.name}.").partition(".")[0] in JOB_MODULES


def derived_wire_name(body: Callable[..., Any]) -> str:
    """Return "app_label.name" for a job function that was declared without a name.

    The app is the installed one that holds the body's module. Raises ``InvalidDeclaration`` when
    there is none, and ``AppRegistryNotReady`` while Django cannot tell.
    """
    name = body.__name__
    if "." in body.__qualname__ or not name.isidentifier():
        raise InvalidDeclaration(
            f"{body.__module__}.{body.__qualname__} is not at the top level of its module: "
            f'give it a wire name, @backwave.job("app.{name.strip("<>")}")'
        )
    app = apps.get_containing_app_config(body.__module__)
    if app is None:
        raise InvalidDeclaration(
            f"{body.__module__}.{name} is not in an installed app: "
            f'give it a wire name, @backwave.job("app.{name}"), or add its app to INSTALLED_APPS'
        )
    return check_wire_name(f"{app.label}.{name}")


#: Where ``job_options`` leaves its declaration: on the function, which every task backend keeps.
_DECLARED: Final = "backwave_declaration"


def is_task(thing: object) -> TypeIs[Task[..., Any]]:
    """Tell whether this is a task of Django's, built in or of the backport."""
    return inspect.isfunction(getattr(thing, "func", None)) and hasattr(thing, "get_backend")


def declare_on(function: Callable[..., Any], declaration: Declaration) -> None:
    """Leave on the function of a task what ``job_options`` says about it."""
    setattr(function, _DECLARED, declaration)


def declared_on(function: Callable[..., Any]) -> Declaration | None:
    """Return what ``job_options`` says about the function of a task, if anything."""
    found: Declaration | None = getattr(function, _DECLARED, None)
    return found


def task_names(task: Task[..., Any]) -> tuple[str, ...]:
    """Return the wire name of a task, which is its dotted path unless declared, and its aliases."""
    declared = declared_on(task.func)
    aliases = () if declared is None else declared.aliases
    given = None if declared is None else declared.wire_name
    return (check_wire_name(task.module_path) if given is None else given, *aliases)
