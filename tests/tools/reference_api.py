"""The Python API as Markdown pages, from signatures and docstrings.

``docs/objects.py`` reads the headings and signatures of these pages, to list their objects.
"""

import ast
import inspect
import re
from collections.abc import Iterator
from contextlib import suppress
from enum import Enum
from functools import cache
from importlib import import_module
from textwrap import dedent, indent
from typing import Any, get_overloads

from backwave_django.jobs.declare.job_type import Declaration, JobType
from tests.release.formats.project.keeper.surface import INTERNAL, MODULES, RECEIVED, defined_in

#: The title of each page, and its names. A name that begins with a dot is a whole module.
PAGES = {
    "declare": ("Declarations", "job context service Retry Limit Batch job_options"),
    "enqueue": (
        "Job types",
        (
            "JobType BoundOptions enqueue aenqueue enqueue_many aenqueue_many job_of Signature "
            "owned_by current_owner NOBODY"
        ),
    ),
    "handles": (
        "Handles",
        (
            "JobHandle progress_of aprogress_of ProgressSummary JobProgress JobRecord JobHistory "
            "PastAttempt JobState Cause Reason"
        ),
    ),
    "context": ("The job's context", "JobContext current Snooze RetryAfter GiveUp Cancelled"),
    "schedules": ("Schedules", "schedule add_schedule save_schedule delete_schedule"),
    "workflows": (
        "Workflows and observers",
        (
            "workflow Workflow WorkflowHandle WorkflowStatus RetryScope chain parallel Graph "
            "on_outcome OutcomeEvent"
        ),
    ),
    "operations": (
        "Operations",
        (
            "find_jobs QueueHandle status Alert ActionAnswer ActionResult Actor WorkflowAnswer "
            "OwnerStatus .operations"
        ),
    ),
    "exceptions": ("Exceptions", ""),
    "testing": ("Testing", ".testing .testing.plugin"),
    "django": ("Parts for Django", ".apps .tasks .mail .tenants .views .web .pumps.joblog .admin"),
    "models": ("Models", ".models"),
}
#: Attributes of instances that only Backwave reads.
HIDDEN = {"encoded_tags", "module"}
INTRODUCTION = "These names are in `backwave_django`. [Python API](../api.md) sets up the examples."
WIDTH = 88


def render_pages() -> dict[str, str]:
    """Return the text of each page by its name."""
    package = import_module("backwave_django")
    listed_names = {name for _, names in PAGES.values() for name in names.split()}
    errors = [name for name in package.__all__ if name not in listed_names]
    assert all(issubclass(getattr(package, name), BaseException) for name in errors), errors
    assert listed_names >= set(MODULES) - {""}
    texts = {}
    for page, (title, names) in PAGES.items():
        parts = ["<!-- python -m tests.tools.reference writes this page. -->", f"# {title}"]
        parts.append(INTRODUCTION)
        for name in names.split() or errors:
            parts += (
                _render_module(name)
                if name[0] == "."
                else _render_entry(name, getattr(package, name))
            )
        texts[page] = "\n\n".join(filter(None, parts)) + "\n"
    return texts


def table_of_contents() -> str:
    """Return a list of the pages."""
    lines = []
    for page, (title, names) in PAGES.items():
        listed = _format_names(name.lstrip(".") for name in names.split())
        lines.append(f"- [{title}](api/{page}.md): {listed}".rstrip(": "))
    return "\n".join(lines)


def _render_module(suffix: str) -> Iterator[str]:
    module = import_module(f"backwave_django{suffix}")
    for name in MODULES[suffix] or vars(module).get("__all__") or defined_in(module):
        value = getattr(module, name)
        if value is not getattr(import_module("backwave_django"), name, None):
            yield from _render_entry(f"{suffix[1:]}.{name}", value)


def _render_entry(path: str, value: Any) -> Iterator[str]:
    name = path.rpartition(".")[2]
    yield f"## `{path}`"
    if isinstance(value, Enum):  # A constant, such as NOBODY, is described by its class.
        yield _docstring_to_markdown(type(value))
        return
    if not inspect.isclass(value):
        overloads = get_overloads(value) or [inspect.unwrap(value)]
        yield _code_block("\n".join(_format_signature(name, overload) for overload in overloads))
        yield _docstring_to_markdown(value)
        return
    is_plain = issubclass(value, Enum | BaseException)
    # The members of the others are Django's.
    lists_members = not (
        hasattr(value, "_meta") or path.startswith(("admin.", "tasks.BackwaveTask"))
    )
    backwave_bases = [
        base for base in value.__mro__ if base.__module__.startswith("backwave_django")
    ]
    bases = f"({', '.join(base.__name__ for base in value.__bases__)})" if is_plain else ""
    head = f"class {name}{bases}"
    has_init = not issubclass(value, Enum) and any(
        "__init__" in vars(base) for base in backwave_bases
    )
    if lists_members and has_init and name not in RECEIVED:
        init = inspect.getattr_static(value, "__init__")
        head += ":\n" + indent(_format_signature("__init__", init, owner=value), "    ")
    yield _code_block(head)
    yield _docstring_to_markdown(value)
    if issubclass(value, Enum):
        yield f"Members: {_format_names(value.__members__)}."
    elif hasattr(value, "_meta") and not value._meta.proxy:
        yield f"Fields: {_format_names(field.name for field in value._meta.concrete_fields)}."
    elif lists_members:
        yield from _render_members(name, value, backwave_bases)


def _render_members(name: str, kind: type, backwave_bases: list[type]) -> Iterator[str]:
    """Yield a list of the attributes of a class, and then a section for each method."""
    members = {
        member: inspect.getattr_static(kind, member, None)
        for base in backwave_bases
        for member in (
            *getattr(base, "__dataclass_fields__", ()),
            *vars(base),
            *_final_instance_attributes(base),
        )
        if not member.startswith("_") and not INTERNAL.search(f".{member}")
    }
    attributes, methods, declared = [], [], _attribute_annotations(kind)
    for member, value in members.items():
        function = getattr(value, "__func__", value)
        if inspect.isfunction(function):
            signature = _code_block(_format_signature(member, function))
            methods += [
                f"### `{name}.{member}`",
                "" if _is_async_twin(function, kind) else signature,
                _docstring_to_markdown(function),
            ]
        elif isinstance(value, property):
            attributes.append(
                _render_attribute(
                    member,
                    _annotations(value.fget).get("return", ""),
                    _docstring_to_markdown(value),
                )
            )
        else:
            constant = type(value).__name__ if isinstance(value, str | bool) else ""
            annotation = declared.get(member, constant)
            attributes.append(_render_attribute(member, annotation, _doc_comment(kind, member)))
    if attributes:
        yield "Attributes:"
        yield "\n".join(attributes)
    yield from methods


def _is_async_twin(function: Any, kind: type) -> bool:
    """Return whether a method is the async version of another, with the same signature."""
    named = re.match(r"``(\w+)`` for async ", inspect.getdoc(function) or "")
    original = inspect.getattr_static(kind, named[1], None) if named else None
    return inspect.isfunction(original) and inspect.signature(original) == inspect.signature(
        function
    )


def _render_attribute(name: str, annotation: str, doc: str) -> str:
    head = f"- `{name}`" + (f" (`{annotation}`)" if annotation else "")
    return f"{head}: {indent(doc, '  ').lstrip()}" if doc else head


def _doc_comment(kind: type, name: str) -> str:
    """Return the one-line ``#:`` comment above an attribute that ``__init__`` or the class sets."""
    source = inspect.getsource(kind) if "__init__" in vars(kind) else ""
    assignment = rf"(?: *self\.{name}(?:: Final| =)|    {name} =)"
    match = re.search(rf"(?m)^ *[^# \n].*\n+ *#: (.*)\n{assignment}", source)
    return match[1].replace("``", "`") if match else ""


def _final_instance_attributes(kind: type) -> list[str]:
    """Return the constants that instances get in ``__init__``, which the class does not show."""
    source = inspect.getsource(kind) if "__init__" in vars(kind) else ""
    return [name for name in re.findall(r"self\.(\w+): Final\b", source) if name not in HIDDEN]


def _format_signature(name: str, function: Any, *, owner: type | None = None) -> str:
    """Return a function's signature, with one parameter per line if it is long."""
    types = _annotations(function) or (_attribute_annotations(owner) if owner else {})
    parameters = [
        parameter.replace(
            annotation=_AnnotationSource(types[parameter.name])
            if parameter.name in types
            else parameter.empty,
            default=parameter.default.value
            if isinstance(parameter.default, Enum)
            else parameter.default,
        )
        for parameter in inspect.signature(function).parameters.values()
    ]
    text = re.sub(r"<[^>]*>|\bEllipsis\b", "...", str(inspect.Signature(parameters)))
    text = text.replace("datetime.timedelta", "timedelta")
    start = f"{'async ' if inspect.iscoroutinefunction(function) else ''}def {name}"
    end = f" -> {types['return']}" if "return" in types and not owner else ""
    if len(start + text + end) > WIDTH and parameters:
        text = (
            "(\n"
            + "".join(f"    {parameter},\n" for parameter in _split_parameters(text[1:-1]))
            + ")"
        )
    return start + text + end


def _split_parameters(parameters: str) -> Iterator[str]:
    """Yield each parameter of a signature. Commas in brackets do not separate parameters."""
    pending = []
    for piece in parameters.split(", "):
        pending.append(piece)
        text = ", ".join(pending)
        if sum(map(text.count, "([{")) == sum(map(text.count, ")]}")):
            yield text
            pending = []


class _AnnotationSource(str):
    """An annotation that prints as the code has it."""

    __slots__ = ()

    def __repr__(self) -> str:
        return str(self)


def _annotations(function: Any) -> dict[str, str]:
    """Return a function's annotations from its source, which is the same on each Python."""
    with suppress(OSError, TypeError):  # A dataclass's ``__init__`` has no source.
        node = _parse_source(inspect.unwrap(function))
        if isinstance(node, ast.Assign):  # a lambda
            return {}
        nodes = {
            child.arg: child.annotation for child in ast.walk(node.args) if hasattr(child, "arg")
        }
        nodes["return"] = node.returns
        return {name: _format_annotation(child) for name, child in nodes.items() if child}
    return {}


def _attribute_annotations(kind: type) -> dict[str, str]:
    """Return the annotation of each attribute of a class and its bases."""
    annotations = {}
    # A job type copies its attributes from its declaration.
    for base in (*([Declaration] if kind is JobType else []), *reversed(kind.__mro__)):
        if base.__module__.startswith("backwave_django"):
            annotations |= _annotations(vars(base).get("__init__"))
            for node in ast.walk(_parse_source(base)):
                if (
                    isinstance(node, ast.AnnAssign)
                    and _format_annotation(node.annotation) != "Final"
                ):
                    annotations[ast.unparse(node.target).removeprefix("self.")] = (
                        _format_annotation(node.annotation)
                    )
    return annotations


@cache
def _parse_source(value: Any) -> Any:
    return ast.parse(dedent(inspect.getsource(value))).body[0]


def _format_annotation(node: ast.expr) -> str:
    text = node.value if isinstance(node, ast.Constant) and node.value else ast.unparse(node)
    return re.sub(r"^(?:Final|ClassVar)\[(.*)\]$", r"\1", str(text))


def _code_block(text: str) -> str:
    return f"```python\n{text}\n```"


def _docstring_to_markdown(value: Any) -> str:
    """Return the docstring as Markdown. An indented block after ``::`` is code there too."""
    text = inspect.cleandoc(value.__doc__ or "")
    if re.match(rf"{getattr(value, '__name__', '')}\(", text):  # A dataclass has made it up.
        return ""
    text = re.sub(r"(?m)::$", ":", text.replace("``", "`"))
    return re.sub(r"(?s)\n\n(>>> .*)", r"\n\n```pycon\n\1\n```", text)


def _format_names(names: Any) -> str:
    return ", ".join(f"`{name}`" for name in names)
