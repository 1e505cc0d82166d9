"""Why a value is refused as payload, and what to pass instead.

The hint depends on the type, never on the value: reading an attribute of a lazy object may query
the database, and the value's text may hold secrets that must not be logged.
"""

import dataclasses
import reprlib
from collections import deque
from collections.abc import Callable, Generator, Mapping, MappingView, Sequence
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from typing import Any, Final
from uuid import UUID

from django.db.models.fields.files import FieldFile
from django.utils.functional import LazyObject, Promise

from backwave_django.core.errors import UnserializableValue

ACCEPTED_TYPES_HINT: Final = (
    "pass None, bool, int, float, str, list, tuple, dict, datetime, date, time, timedelta, "
    "Decimal, UUID or bytes"
)

# A path through a circular value is as long as the depth bound; its ends are enough to find it.
_MAX_PATH_SEGMENTS_SHOWN: Final = 12

# A path shows a key of up to this length in full. Of a longer key, it shows both ends.
_MAX_KEY_CHARS_SHOWN: Final = 30

# The order matters: a datetime is a date.
_SUPPORTED_BASE_TYPES: Final = (
    *(int, float, list, tuple, dict, bytes),
    *(datetime, date, time, timedelta, Decimal, UUID),
)


class ValueRefused(Exception):
    """Raised for a value that cannot be stored.

    Each list or dict that the exception passes through adds its index or key to ``steps``, so the
    innermost comes first.
    """

    def __init__(self, problem: str, hint: str = "") -> None:
        super().__init__(problem)
        self.problem = problem
        self.hint = hint
        self.steps: list[str] = []

    def error(self, where: str) -> UnserializableValue:
        """Convert this error to an ``UnserializableValue``.

        The path in that error starts with ``where``.
        """
        return UnserializableValue(
            _format_value_path(where, self.steps[::-1]), self.problem, self.hint
        )


class SizeLimitExceeded(Exception):
    """A value that needs at least ``excess`` more bytes than the limit allows."""

    def __init__(self, excess: int) -> None:
        super().__init__(excess)
        self.excess = excess


def unsupported_type_error(value_type: type) -> ValueRefused:
    """Return the error for a value of the unsupported type ``value_type``, with a hint."""
    hint = next(
        (hint for matches, hint in _HINTS_BY_TYPE_PREDICATE if matches(value_type)), None
    ) or _suggest_supported_type(value_type)
    return ValueRefused(f"a value of type {value_type.__name__} cannot be stored", hint)


def format_key_path_segment(key: str) -> str:
    """Return a dict key as a part of an error's path: ``.name`` or ``['some key']``."""
    if key.isidentifier() and len(key) <= _MAX_KEY_CHARS_SHOWN:
        return f".{key}"
    return f"[{reprlib.repr(key)}]"


def format_path_segment(key: object) -> str:
    """Return a field's name, a key or an index as a part of an error's path."""
    if isinstance(key, str):
        return format_key_path_segment(str.__str__(key))
    return f"[{key if isinstance(key, int | Enum) else '...'}]"


def at_key(key: object, function: Callable[..., Any], *args: object) -> Any:
    """Return ``function(*args)``. If it raises ``ValueRefused``, add ``key`` to the path."""
    try:
        return function(*args)
    except ValueRefused as error:
        error.steps.append(format_path_segment(key))
        raise


def _format_value_path(where: str, segments: Sequence[str]) -> str:
    if not segments:
        return where
    if len(segments) > _MAX_PATH_SEGMENTS_SHOWN:
        half = _MAX_PATH_SEGMENTS_SHOWN // 2
        segments = (*segments[:half], " ... ", *segments[-half:])
    return f"{where} -> {''.join(segments)}"


def _suggest_supported_type(value_type: type) -> str:
    base = next(
        (supported for supported in _SUPPORTED_BASE_TYPES if issubclass(value_type, supported)),
        None,
    )
    return ACCEPTED_TYPES_HINT if base is None else f"pass a plain {base.__name__}"


def _subclass_predicate(*types: type) -> Callable[[type], bool]:
    return lambda value_type: issubclass(value_type, types)


def _attributes_predicate(*names: str) -> Callable[[type], bool]:
    """Return a predicate for whether a class has all these attributes.

    This recognizes a class without importing it.
    """
    return lambda value_type: all(hasattr(value_type, name) for name in names)


_HINTS_BY_TYPE_PREDICATE: Final[tuple[tuple[Callable[[type], bool], str], ...]] = (
    (_subclass_predicate(Promise), "call str() on it first"),
    (
        _subclass_predicate(LazyObject),
        "pass the underlying value; for a model instance, the primary key",
    ),
    (_subclass_predicate(Enum), "pass .value"),
    (
        _attributes_predicate("_meta", "pk"),
        "pass the primary key (.pk) and load the row in the job",
    ),
    (
        _attributes_predicate("is_authenticated"),
        "pass the primary key (.pk), or None for an anonymous user",
    ),
    (
        _attributes_predicate("values_list"),
        "pass the primary keys: list(queryset.values_list('pk', flat=True))",
    ),
    (
        _attributes_predicate("build_absolute_uri"),
        "pass the values that the job needs; for the user, the primary key",
    ),
    (_subclass_predicate(FieldFile), "pass its .name, or the primary key of its row"),
    (_attributes_predicate("raise_for_status"), "pass its content, such as response.json()"),
    (
        _attributes_predicate("read"),
        "save it, and pass its name: default_storage.save(file.name, file)",
    ),
    (_attributes_predicate("__fspath__"), "pass str(path), if the pumps can reach that file"),
    (_attributes_predicate("refresh", "id"), "pass its .id"),
    (_attributes_predicate("model_dump"), "pass its fields: value.model_dump()"),
    (_subclass_predicate(set, frozenset), "pass sorted(value) or list(value)"),
    (_subclass_predicate(bytearray, memoryview), "pass bytes(value)"),
    (
        _subclass_predicate(Generator, MappingView, deque, range, map, filter, zip),
        "pass list(value)",
    ),
    (lambda kind: issubclass(kind, Mapping) and not issubclass(kind, dict), "pass dict(value)"),
    (dataclasses.is_dataclass, "pass its fields: dataclasses.asdict(value)"),
)
