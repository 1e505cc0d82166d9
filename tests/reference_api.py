"""The Python API as Markdown, from signatures and docstrings."""

import inspect
import re
from collections.abc import Iterator
from enum import Enum
from importlib import import_module
from textwrap import indent
from typing import Any

from tests.released.project.keeper.surface import INTERNAL, MODULES, RECEIVED, defined_in

#: The names of ``backwave_django`` by subject. The others are exceptions or results.
SUBJECTS = {
    "Declare jobs": "job context service Retry Limit job_options",
    "Enqueue jobs": "JobType BoundOptions enqueue aenqueue job_of Signature",
    "Follow a job": "JobHandle JobRecord JobHistory PastAttempt JobState Cause Reason",
    "Inside a job function": "JobContext current Snooze RetryAfter GiveUp Cancelled",
    "Operate from code": "find_jobs QueueHandle status Alert",
    "Schedules": "schedule add_schedule save_schedule delete_schedule",
    "Workflows and reactions": "workflow Workflow WorkflowHandle WorkflowStatus RetryScope "
    "chain parallel Graph on_outcome OutcomeEvent",
}
#: Attributes of instances that only Backwave reads.
HIDDEN = {"encoded_tags", "module"}
#: The docstring of a method that only repeats another one for async code.
ASYNC_TWIN = re.compile(r"`\w+` for async [\w ]+\.$")


def api() -> str:
    """Return a section for each subject, and one for each other public module."""
    return "\n\n".join(filter(None, _sections()))


def _sections() -> Iterator[str]:
    package = import_module("backwave_django")
    subjects = {title: names.split() for title, names in SUBJECTS.items()}
    rest = [n for n in package.__all__ if not any(n in names for names in subjects.values())]
    errors = [name for name in rest if _is_exception(getattr(package, name))]
    subjects["Actions and their results"] = [name for name in rest if name not in errors]
    for title, names in subjects.items():
        yield f"## {title}"
        for name in names:
            yield from _entry(name, getattr(package, name))
    yield "## Exceptions"
    yield "Their base classes are in brackets."
    yield "\n".join(
        _item(name, kind).replace("`:", f"` ({_bases(kind)}):", 1)
        for name in errors
        for kind in [getattr(package, name)]
    )
    for suffix, listed in MODULES.items():
        if suffix:
            yield from _module(f"backwave_django{suffix}", listed)


def _module(path: str, listed: tuple[str, ...]) -> Iterator[str]:
    module = import_module(path)
    yield f"## `{path}`"
    for name in listed or vars(module).get("__all__") or defined_in(module):
        value = getattr(module, name)
        if value is getattr(import_module("backwave_django"), name, None):
            yield f"`{name}` is [the same as above](#{name})."
        elif hasattr(value, "_meta"):
            fields = _names(field.name for field in value._meta.concrete_fields)
            yield f"**`{name}`**: {_summary(value)} Fields: {fields}."
            yield from re.findall(r"(?s)```pycon.*", _doc(value))
        elif name.endswith("Admin"):
            yield f"**`{name}`**: {_summary(value)}"
        else:
            yield from _entry(name, value)


def _entry(name: str, value: Any) -> Iterator[str]:
    yield f"### `{name}`"
    if not inspect.isclass(value):
        yield f"```python\n{_call(name, inspect.unwrap(value))}\n```"
        yield _doc(value)
    elif issubclass(value, Enum):
        yield _doc(value)
        yield f"Members: {_names(value.__members__)}."
    elif ".admin" in value.__module__ or name == "BackwaveTask":  # Their members are Django's.
        yield _doc(value)
    else:
        yield from _class(name, value)


def _class(name: str, kind: type) -> Iterator[str]:
    ours = [base for base in kind.__mro__ if base.__module__.startswith("backwave_django")]
    if name not in RECEIVED and any("__init__" in vars(base) for base in ours):
        yield f"```python\n{_call(name, inspect.getattr_static(kind, '__init__'))}\n```"
    yield _doc(kind)
    members = {
        member: inspect.getattr_static(kind, member, None)
        for base in ours
        for member in (*getattr(base, "__dataclass_fields__", ()), *vars(base), *_set_by(base))
        if not member.startswith("_") and not INTERNAL.search(f".{member}")
    }
    plain, twins, lines = [], [], []
    for member, value in members.items():
        function = getattr(value, "__func__", value)
        if inspect.isfunction(function) and ASYNC_TWIN.match(_doc(function)):
            twins.append(member)
        elif inspect.isfunction(function):
            lines.append(_item(_call(member, function), function))
        elif isinstance(value, property) and value.__doc__:
            lines.append(_item(member, value))
        else:
            plain.append(member)
    if twins:
        lines.append(f"- The same for async code: {_names(twins)}.")
    if plain:
        yield f"Attributes: {_names(plain)}."
    yield "\n".join(lines)


def _set_by(kind: type) -> list[str]:
    """Return the constants that instances get in ``__init__``, which the class does not show."""
    source = inspect.getsource(kind) if "__init__" in vars(kind) else ""
    return [name for name in re.findall(r"self\.(\w+): Final\b", source) if name not in HIDDEN]


def _item(title: str, value: Any) -> str:
    return f"- `{title}`: {indent(_doc(value), '  ').lstrip()}".rstrip(": ")


def _call(name: str, function: Any) -> str:
    """Return how to call ``function``, without annotations, which differ between Pythons."""
    parameters = [
        each.replace(annotation=each.empty, default=_plain(each.default))
        for each in inspect.signature(function).parameters.values()
        if each.name not in {"self", "cls"}
    ]
    text = re.sub(r"<[^>]*>", "...", f"{name}{inspect.Signature(parameters)}")
    text = text.replace("=Ellipsis", "=...").replace("datetime.timedelta", "timedelta")
    return ("async " if inspect.iscoroutinefunction(function) else "") + text


def _plain(default: Any) -> Any:
    return default.value if isinstance(default, Enum) else default


def _doc(value: Any) -> str:
    """Return the docstring as Markdown. An indented block after ``::`` is code there too."""
    text = inspect.cleandoc(value.__doc__ or "")
    if re.match(rf"{getattr(value, '__name__', '')}\(", text):  # A dataclass has made it up.
        return ""
    text = re.sub(r"(?m)::$", ":", text.replace("``", "`"))
    return re.sub(r"(?s)\n\n(>>> .*)", r"\n\n```pycon\n\1\n```", text)


def _summary(value: Any) -> str:
    return " ".join(_doc(value).partition("\n\n")[0].split())


def _names(names: Any) -> str:
    return ", ".join(f"`{name}`" for name in names)


def _bases(kind: type) -> str:
    return _names(base.__name__ for base in kind.__bases__)


def _is_exception(value: Any) -> bool:
    return inspect.isclass(value) and issubclass(value, BaseException)
