"""Validates names, keys, retry options and actors.

It also derives the names of jobs and tasks.
"""

import inspect
import re
from collections.abc import Callable
from datetime import UTC, datetime
from enum import Enum, StrEnum
from typing import Any, Final, TypeIs
from uuid import UUID
from zoneinfo import ZoneInfo

from django.apps import apps
lazy from django.tasks.base import Task

from backwave_django.core.actions import Actor
from backwave_django.core.bounds import (
    MAX_ACTOR_CHARS,
    MAX_QUEUE_CHARS,
    MAX_WAIT_NAME_CHARS,
    MAX_WIRE_NAME_CHARS,
)
from backwave_django.core.errors import InvalidDeclaration, InvalidOption
from backwave_django.core.lifecycle.retries import MAX_ATTEMPTS, Retry
from backwave_django.core.settings.validators import integer_validator
from backwave_django.core.strings import is_storable, strip_invisible

_VALID_NAME_PATTERN: Final = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.:-]*", re.ASCII)
#: The modules of an app that every process imports to find jobs.
JOB_MODULES: Final = ("jobs", "tasks")
_VALID_CHARACTERS_HINT: Final = (
    "letters, digits, '_', '.', ':' and '-', with a letter, digit or '_' first"
)


def check_wire_name(name: object) -> str:
    """Return a valid job name, stripped of invisible characters. Raises ``InvalidOption``."""
    return _validate_name(
        "job name", name, max_chars=MAX_WIRE_NAME_CHARS, example="orders.send_receipt"
    )


def check_queue(name: object) -> str:
    """Return a valid queue name, stripped of invisible characters. Raises ``InvalidOption``."""
    return _validate_name("queue", name, max_chars=MAX_QUEUE_CHARS, example="default")


def check_key(option: str, key: object, *, max_chars: int) -> str:
    """Return ``key`` if it is a storable string of 1 to ``max_chars`` characters.

    Raises ``InvalidOption`` otherwise.
    """
    if not isinstance(key, str) or not 1 <= len(key) <= max_chars:
        raise InvalidOption(option, key, f"must be a string of 1 to {max_chars} characters")
    if not is_storable(key):
        raise InvalidOption(option, key, "must not contain NUL or lone surrogates")
    return str(key)


def get_timezone_name(timezone: object) -> str | None:
    """Return the name of a time zone, or ``None`` if none is given. Raises ``InvalidOption``."""
    if timezone is None or isinstance(timezone, str):
        return timezone
    if timezone is UTC:
        return "UTC"
    if isinstance(timezone, ZoneInfo) and timezone.key:
        return timezone.key
    raise InvalidOption("timezone", timezone, 'must be an IANA name like "Europe/Zurich"')


def check_wait_name(name: object) -> str:
    """Return ``name`` if it is a valid name for a wait or an event.

    Raises ``InvalidOption`` otherwise.
    """
    return check_key("name", name, max_chars=MAX_WAIT_NAME_CHARS)


def validate_instant(option: str, value: object) -> datetime:
    """Return an aware datetime in UTC. Raises ``InvalidOption`` for anything else."""
    if not isinstance(value, datetime):
        raise InvalidOption(option, value, "must be an aware datetime")
    if value.utcoffset() is None:
        raise InvalidOption(
            option,
            value.isoformat(),
            "must have a time zone: use timezone.now() + a timedelta, or "
            "timezone.make_aware(value)",
        )
    try:
        return value.astimezone(UTC)
    except OverflowError:
        raise InvalidOption(
            option, value.isoformat(), "must be from year 1 to 9999 in UTC"
        ) from None


def key_value_to_string(option: str, value: object, *, hint: str) -> str | None:
    """Convert a string, an integer, a UUID or an enum member to a string.

    ``None`` is returned unchanged. Raises ``InvalidOption`` for any other value.
    """
    if value is None:
        return None
    if isinstance(value, Enum) and not isinstance(value, str | int):
        return str(value.value if isinstance(value.value, str) else value.name)
    if isinstance(value, bool) or not isinstance(value, str | int | UUID):
        raise InvalidOption(option, value, hint)
    return str(value)


def _validate_name(option: str, name: object, *, max_chars: int, example: str) -> str:
    trimmed = strip_invisible(name) if isinstance(name, str) else ""
    if len(trimmed) <= max_chars and _VALID_NAME_PATTERN.fullmatch(trimmed):
        return trimmed
    raise InvalidOption(
        option, name, f"must be at most {max_chars} {_VALID_CHARACTERS_HINT}, such as {example!r}"
    )


def is_autodiscovered_module(module: str) -> bool:
    """Return whether ``module`` is an app's ``jobs`` or ``tasks`` module, or is inside one.

    Backwave imports those two at startup. Their submodules load only if something imports them.
    """
    app = apps.get_containing_app_config(module)
    if app is None:
        return False
    return module.removeprefix(f"{app.name}.").partition(".")[0] in JOB_MODULES


def derive_wire_name(function: Callable[..., Any]) -> str:
    """Return "app_label.name" for a job function that was declared without a name.

    The app is the installed one that holds the job function's module. Raises ``InvalidDeclaration``
    when there is none, and ``AppRegistryNotReady`` while Django is still loading apps.
    """
    name = function.__name__
    if "." in function.__qualname__ or not name.isidentifier():
        raise InvalidDeclaration(
            f"{function.__module__}.{function.__qualname__} is not at the top level of its "
            f'module: give it a name, as in @backwave.job("app.{name.strip("<>")}")'
        )
    app = apps.get_containing_app_config(function.__module__)
    if app is None:
        raise InvalidDeclaration(
            f"{function.__module__}.{name} is not in an installed app: give it a name, as in "
            f'@backwave.job("app.{name}"), or add its app to INSTALLED_APPS'
        )
    return check_wire_name(f"{app.label}.{name}")


#: Where ``job_options`` leaves its declaration: on the function, which every task backend keeps.
DECLARATION_ATTRIBUTE: Final = "backwave_declaration"


def is_task(value: object) -> TypeIs[Task[..., Any]]:
    """Return whether this is a Django task, built in or from the backport."""
    return inspect.isfunction(getattr(value, "func", None)) and hasattr(value, "get_backend")


def task_name_and_aliases(task: Task[..., Any]) -> tuple[str, ...]:
    """Return a task's job name (by default its dotted path), followed by its aliases."""
    declaration = getattr(task.func, DECLARATION_ATTRIBUTE, None)
    aliases = () if declaration is None else declaration.aliases
    declared_name = None if declaration is None else declaration.wire_name
    return (check_wire_name(task.module_path) if declared_name is None else declared_name, *aliases)


def check_enum_member[Word: StrEnum](enum_class: type[Word], value: object, option: str) -> Word:
    """Return the member of the enum ``enum_class`` with this value. Raises ``InvalidOption``."""
    if isinstance(value, str) and value in set(enum_class):
        return enum_class(value)
    choices = ", ".join(repr(member.value) for member in enum_class)
    raise InvalidOption(option, value, f"must be one of {choices}")


def check_retry(value: object) -> Retry:
    """Return ``value`` if it is a ``Retry``. Raises ``InvalidOption``."""
    if isinstance(value, Retry):
        return value
    raise InvalidOption("retry", value, "must be a backwave.Retry(max_attempts=...)")


def check_attempts(value: object) -> int:
    """Return ``value`` if it is a valid number of attempts. Raises ``InvalidOption``."""
    return integer_validator(maximum=MAX_ATTEMPTS)(value, "max_attempts")


def check_exceptions(option: str, value: object) -> tuple[type[BaseException], ...]:
    """Return one exception class, or a sequence of them, as a tuple.

    Raises ``InvalidOption`` for any other value.
    """
    classes = value if isinstance(value, tuple | list) else (value,)
    if all(isinstance(cls, type) and issubclass(cls, BaseException) for cls in classes):
        return tuple(classes)
    raise InvalidOption(option, value, "must be a tuple of exception classes, such as (OSError,)")


def build_actor(actor: object, reason: object) -> Actor:
    """Return an ``Actor`` for the audit log.

    Raises ``InvalidOption`` if the name or the reason is invalid.
    """
    if not (isinstance(actor, str) and 1 <= len(actor) <= MAX_ACTOR_CHARS and is_storable(actor)):
        raise InvalidOption("actor", actor, f"must be a name of 1 to {MAX_ACTOR_CHARS} characters")
    if not (isinstance(reason, str) and is_storable(reason)):
        raise InvalidOption("reason", reason, "must be a string without NUL or lone surrogates")
    return Actor(name=actor, source="code", reason=reason)
