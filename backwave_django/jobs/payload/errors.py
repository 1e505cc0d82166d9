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
from typing import Final
from uuid import UUID

from django.db.models.fields.files import FieldFile
from django.utils.functional import LazyObject, Promise

from backwave_django.core.errors import UnserializableValue

ACCEPTED: Final = (
    "pass None, bool, int, float, str, list, tuple, dict, datetime, date, time, timedelta, "
    "Decimal, UUID or bytes"
)

# A path through a circular value is as long as the depth bound; its ends are enough to find it.
_STEPS_SHOWN: Final = 12

# Characters of a key that a path shows whole; of a longer one it shows both ends.
_KEY_SHOWN: Final = 30

# The order matters: a datetime is a date.
_PLAIN_TYPES: Final = (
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
        """Return this error as ``UnserializableValue``, whose path starts with ``where``."""
        return UnserializableValue(_path(where, self.steps[::-1]), self.problem, self.hint)


class Overflow(Exception):
    """A value that needs at least ``excess`` more bytes than the limit allows."""

    def __init__(self, excess: int) -> None:
        super().__init__(excess)
        self.excess = excess


def refusal_of(kind: type) -> ValueRefused:
    """Return the error for a value of the unsupported type ``kind``, with a hint."""
    hint = next((hint for fits, hint in _HINTS if fits(kind)), None) or _plain_type_hint(kind)
    return ValueRefused(f"a value of type {kind.__name__} cannot be stored", hint)


def step_into(key: str) -> str:
    """Return a dict key as a part of an error's path: ``.name`` or ``['some key']``."""
    if key.isidentifier() and len(key) <= _KEY_SHOWN:
        return f".{key}"
    return f"[{reprlib.repr(key)}]"


def _path(where: str, steps: Sequence[str]) -> str:
    if not steps:
        return where
    if len(steps) > _STEPS_SHOWN:
        half = _STEPS_SHOWN // 2
        steps = (*steps[:half], " ... ", *steps[-half:])
    return f"{where} -> {''.join(steps)}"


def _plain_type_hint(kind: type) -> str:
    base = next((plain for plain in _PLAIN_TYPES if issubclass(kind, plain)), None)
    return ACCEPTED if base is None else f"pass a plain {base.__name__}"


def _is(*types: type) -> Callable[[type], bool]:
    return lambda kind: issubclass(kind, types)


def _has(*names: str) -> Callable[[type], bool]:
    """Return a test for whether a class has all these attributes, to avoid importing it."""
    return lambda kind: all(hasattr(kind, name) for name in names)


_HINTS: Final[tuple[tuple[Callable[[type], bool], str], ...]] = (
    (_is(Promise), "call str() on it first"),
    (_is(LazyObject), "pass the value behind it; for a model instance, the primary key"),
    (_is(Enum), "pass .value"),
    (_has("_meta", "pk"), "pass the primary key (.pk) and load the row in the job"),
    (_has("is_authenticated"), "pass the primary key (.pk), or None for nobody"),
    (_has("values_list"), "pass the primary keys: list(queryset.values_list('pk', flat=True))"),
    (
        _has("build_absolute_uri"),
        "pass the values that the job needs; for the user, the primary key",
    ),
    (_is(FieldFile), "pass its .name, or the primary key of its row"),
    (_has("read"), "save it, and pass its name: default_storage.save(file.name, file)"),
    (_has("__fspath__"), "pass str(path), if the pumps can reach that file"),
    (_has("refresh", "id"), "pass its .id"),
    (_has("model_dump"), "pass its fields: value.model_dump()"),
    (_is(set, frozenset), "pass sorted(value) or list(value)"),
    (_is(bytearray, memoryview), "pass bytes(value)"),
    (_is(Generator, MappingView, deque, range, map, filter, zip), "pass list(value)"),
    (lambda kind: issubclass(kind, Mapping) and not issubclass(kind, dict), "pass dict(value)"),
    (dataclasses.is_dataclass, "pass its fields: dataclasses.asdict(value)"),
)
