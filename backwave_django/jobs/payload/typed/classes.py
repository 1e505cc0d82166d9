"""Which classes a stored value may name, and how they are found again.

A stored value names its class by a *path*, such as ``shop.orders:Address``. Importing a module runs
its code, so a path is imported only from an installed app or from ``VALUE_MODULES``. Any other
class must be a standard one, or appear in the annotations of a job.
"""

import re
import sys
from collections import Counter, OrderedDict, deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import cached_property, lru_cache, reduce
from importlib import import_module
from importlib.util import find_spec
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network
from operator import or_
from pathlib import Path, PurePosixPath, PureWindowsPath
from types import LazyImportType, NoneType, UnionType
from typing import Any, Final, TypeVar
from uuid import UUID
from zoneinfo import ZoneInfo

from django.apps import apps
from django.utils.safestring import SafeString

from backwave_django.conf import get_config
from backwave_django.jobs.payload.annotations import resolve_annotations
from backwave_django.jobs.payload.errors import ValueRefused
from backwave_django.jobs.payload.extended_types import job_functions
from backwave_django.jobs.payload.typed.layouts import find_layout
from backwave_django.jobs.payload.typed.type_forms import iter_classes, split_generic

#: The values that the codec writes by itself, apart from containers.
SCALARS: Final = frozenset(
    {NoneType, bool, int, float, str, bytes, datetime, date, time, timedelta, Decimal, UUID}
)
COLLECTIONS: Final = frozenset({list, tuple, set, frozenset, deque})
MAPPINGS: Final = frozenset({dict, frozendict, OrderedDict, Counter})
#: Other classes that fields often have, each with the function that gives its constructor's value.
_WRAPPERS: Final[dict[type, Callable[[Any], object]]] = {
    **dict.fromkeys((set, frozenset, deque), list),
    **dict.fromkeys((type(Path()), PurePosixPath, PureWindowsPath, ZoneInfo, float), str),
    **dict.fromkeys((IPv4Address, IPv4Network, IPv6Address, IPv6Network), str),
    bytearray: bytes,
    SafeString: str.__str__,
}
#: These are stored without their modules, which differ between versions of Python.
_STANDARD_NAMES: Final[dict[Any, str]] = {
    **{cls: cls.__name__ for cls in (*SCALARS, *MAPPINGS, *_WRAPPERS, list, tuple, object)},
    Any: "Any",
    UnionType: "Union",
}
_STANDARD_CLASSES: Final = {name: cls for cls, name in _STANDARD_NAMES.items()}
_PYDANTIC_SECRET: Final = re.compile(r"pydantic\.types:Secret(Str|Bytes)?")
_PYDANTIC_URL: Final = re.compile(r"pydantic\.networks:[A-Z]\w*(Url|Dsn)")


def get_path(cls: Any) -> str:
    """Return the name under which a class or a type variable is stored."""
    name = getattr(cls, "__qualname__", None) or getattr(cls, "__name__", "")
    return _STANDARD_NAMES.get(cls) or f"{getattr(cls, '__module__', '')}:{name}"


def is_secret_class(cls: type) -> bool:
    """Return whether a class is ``SecretStr``, or another of Pydantic's secrets."""
    return any(_PYDANTIC_SECRET.fullmatch(get_path(base)) for base in cls.__mro__)


def find_unwrapper(cls: type) -> Callable[[Any], object] | None:
    """Return the function that reduces an instance to its constructor's value, or ``None``.

    For example, it is ``str`` for a path, and ``list`` for a set.
    """
    return str if _PYDANTIC_URL.fullmatch(get_path(cls)) else _WRAPPERS.get(cls)


@lru_cache(maxsize=4096)
def is_typed_class(cls: Any) -> bool:
    """Return whether instances are stored with their class, even outside another such value."""
    if issubclass(cls, Enum) or is_secret_class(cls):
        return True
    # Handles, signatures and the results of tasks have their own rules.
    is_ours = cls.__module__.startswith(("backwave_django.", "django.tasks.", "django_tasks."))
    if is_ours or issubclass(cls, tuple):
        return False
    return find_layout(cls) is not None


def names_typed_class(annotation: Any) -> bool:
    """Return whether an annotation has a dataclass, an enum, a struct or a model in it."""
    return any(map(is_typed_class, iter_classes(annotation)))


def iter_item_classes(value: Any) -> Iterator[Any]:
    """Yield the class of a value, or of each item if it is a container, at any depth."""
    if type(value) in MAPPINGS:
        for key_and_value in value.items():
            yield from iter_item_classes(key_and_value)
    elif type(value) in COLLECTIONS:
        for item in value:
            yield from iter_item_classes(item)
    else:
        yield type(value)


def has_typed_value(value: Any) -> bool:
    """Return whether a value is a typed value, or contains one."""
    return any(map(is_typed_class, iter_item_classes(value)))


class ClassFinder:
    """Finds the classes of one job's values.

    In each method, ``expected`` are the classes in the annotation of the value's own field or
    parameter.
    """

    def __init__(self, wire_name: str | None) -> None:
        self._wire_name = wire_name
        self._found: dict[tuple[str, tuple[type, ...]], Any] = {}

    @cached_property
    def _annotated(self) -> tuple[type, ...]:
        function = job_functions.find(self._wire_name) if self._wire_name else None
        return _find_annotated_classes(function) if function else ()

    def name(self, cls: Any, expected: tuple[type, ...]) -> list[Any]:
        """Return a class's path, followed by its type parameters.

        ``Page[Item]`` becomes ``["shop:Page", ["shop:Item"]]``. Each path is looked up at once, and
        this raises ``ValueRefused`` if a worker would not find the same class again.
        """
        origin, parameters = split_generic(NoneType if cls is None else cls)
        path = get_path(origin)
        if self._find_once(path, expected) is not origin:
            raise _build_unknown_class_error(path)
        try:
            return [path, *(self.name(parameter, expected) for parameter in parameters)]
        except ValueRefused:
            # A parameter such as a Literal has no path. But Pydantic makes a class of the whole
            # ``Page[...]``, which may be found by its own path. Pydantic 2.11 makes that class anew
            # in each thread, so compare its parts and not its identity.
            if split_generic(self._find_once(get_path(cls), expected)) == (origin, parameters):
                return [get_path(cls)]
            problem = f"a worker could not find the type parameters of {origin.__name__}"
            raise ValueRefused(problem, "name that type in the job's annotations") from None

    def find(self, name: Sequence[Any], expected: tuple[type, ...]) -> Any:
        """Return the class for a result of ``name``. Raises ``ValueRefused``."""
        path, *parameters = name
        cls = self._find_once(path, expected)
        if cls is None:
            raise ValueRefused(
                f"the class {path.replace(':', '.')} was not found in the job's annotations, the "
                'installed apps or BACKWAVE["VALUE_MODULES"]'
            )
        types = tuple(self.find(parameter, expected) for parameter in parameters)
        if cls is UnionType:
            return reduce(or_, types)
        if not types:
            return cls
        if len(types) == 1:
            return cls[types[0]]
        return cls[types]

    def _find_once(self, path: str, expected: tuple[type, ...]) -> Any:
        if (path, expected) not in self._found:
            candidates = (cls for cls in self._iter_candidates(path, expected) if cls is not None)
            self._found[path, expected] = next(candidates, None)
        return self._found[path, expected]

    def _iter_candidates(self, path: str, expected: tuple[type, ...]) -> Iterator[Any]:
        """Yield the classes that ``path`` may mean, best first, and ``None`` for some misses."""
        yield _STANDARD_CLASSES.get(path)
        yield from (cls for cls in (*expected, *self._annotated) if get_path(cls) == path)
        yield _import_class(path)
        # Jobs pass on each other's values, and the sender of an event knows no job type.
        for classes in (add_field_classes(expected), *_iter_classes_of_all_jobs()):
            yield from (cls for cls in classes if get_path(cls) == path)
        # The class may have moved to another module since the value was stored. Its name is enough
        # if only one annotated class has it.
        name = re.split("[:.]", path)[-1]
        for classes in (expected, self._annotated):
            namesakes = {cls for cls in classes if cls.__name__ == name}
            if len(namesakes) == 1:
                yield from namesakes


def _iter_classes_of_all_jobs() -> Iterator[tuple[type, ...]]:
    return map(_find_annotated_classes, job_functions.all())


@lru_cache(maxsize=4096)
def _find_annotated_classes(function: Callable[..., Any]) -> tuple[type, ...]:
    annotations = resolve_annotations(function).values()
    return add_field_classes([cls for each in annotations for cls in iter_classes(each)])


def add_field_classes(classes: Sequence[type]) -> tuple[type, ...]:
    """Return ``classes`` with the classes of their fields, at any depth."""
    found: dict[type, None] = {}
    pending: list[Any] = list(classes)
    while pending:
        cls = pending.pop()
        if cls in found:
            continue
        found[cls] = None
        if issubclass(cls, dict):  # a TypedDict
            for annotation in resolve_annotations(cls).values():
                pending += iter_classes(annotation)
        with suppress(ValueRefused):  # This is reported if such a value is stored.
            if layout := find_layout(cls):
                for field in layout.fields.values():
                    pending += field.classes
    return tuple(found)


def _is_allowed(path: str) -> bool:
    """Return whether a stored value may make us import ``path``."""
    if _PYDANTIC_SECRET.fullmatch(path) or _PYDANTIC_URL.fullmatch(path):
        return True
    packages = (*(app.name for app in apps.get_app_configs()), *get_config().value_modules)
    dotted = path.replace(":", ".") + "."
    return "__main__" not in path and dotted.startswith(tuple(f"{name}." for name in packages))


def _import_class(path: str) -> Any:
    """Return a class of an installed app or of ``VALUE_MODULES``, or else ``None``."""
    module, _colon, qualified_name = path.partition(":")
    names = qualified_name.split(".")
    if not (_is_allowed(path) and all(map(str.isidentifier, names))):
        return None
    try:
        if module not in sys.modules and not _may_define(module, names[0]):
            return None
        found: Any = import_module(module)
    except ImportError:
        return None
    for name in names:
        found = getattr(found, "__dict__", {}).get(name)
        if type(found) is LazyImportType:
            with suppress(ImportError):
                found = found.resolve()
    # The module may merely have imported the class from a package that is not allowed.
    return found if isinstance(found, type | TypeVar) and _is_allowed(get_path(found)) else None


def _may_define(module: str, name: str) -> bool:
    """Return whether a module seems to define or import ``name``, without running it.

    The module's name comes from stored data, and an app may contain scripts that act as soon as
    they are imported. Reading the source first keeps a wrong path from running one of them.
    """
    loader: Any = getattr(find_spec(module), "loader", None)
    if loader is None:
        return False
    source = loader.get_source(module) if hasattr(loader, "get_source") else None
    if source is None:  # A compiled module has no source, so only an import can tell.
        return True
    class_statement = rf"class +{name}\b"
    assignment = rf"{name} *[:=]"  # as in ``Colour = Enum(...)`` or ``T = TypeVar(...)``
    import_statement = rf"(lazy +)?from +\S+ +import +(\*|(\([^)]*|.*)\b{name}\b)"
    definition = rf"^[ \t]*({class_statement}|{assignment}|{import_statement})"
    return re.search(definition, source, flags=re.MULTILINE) is not None


def _build_unknown_class_error(path: str) -> ValueRefused:
    dotted = path.replace(":", ".")
    if _is_allowed(path) or "<locals>" in path or "__main__" in path:
        return ValueRefused(
            f"a worker could not import the class {dotted}",
            "define it under that name at the top level of a module in an installed app",
        )
    # The class is outside the packages that may be imported, so suggest allowing its package.
    package = dotted.split(".")[0]
    modules = ", ".join(f'"{name}"' for name in (*get_config().value_modules, package))
    return ValueRefused(
        f"the class {dotted} is neither in the job's annotations nor in an installed app",
        f'set BACKWAVE["VALUE_MODULES"] = [{modules}]',
    )
