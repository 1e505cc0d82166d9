"""Recordings of real pumps, replayed: the same events must lead to the same decisions.

Recordings come from strangers. So only classes of the core are built
from plain values.
"""

import gzip
import json
import sys
from collections import deque
from collections.abc import Callable, Iterator
from datetime import datetime, timedelta
from enum import Enum
from pathlib import Path
from types import MappingProxyType
from typing import Any, NamedTuple
from uuid import UUID

from msgspec import Struct

from backwave_django.core import contract  # noqa: F401 - their classes are needed
from backwave_django.core.driver import events as e
from backwave_django.core.driver.commands import Command
from backwave_django.core.driver.driver import Driver
from backwave_django.core.driver.recorder import serialize_for_recording
from backwave_django.core.schedules import schedule  # noqa: F401 - their classes are needed
from tests.support.values import replace

PLAIN: dict[str, Callable[[Any], object]] = {
    "datetime.datetime": datetime.fromisoformat,
    "datetime.timedelta": lambda number: timedelta(microseconds=number),
    "uuid.UUID": UUID,
    "builtins.dict": dict,
    "builtins.mappingproxy": lambda pairs: MappingProxyType(dict(pairs)),
    "builtins.tuple": tuple,
    "builtins.list": list,
    "builtins.set": set,
    "builtins.frozenset": frozenset,
    "collections.deque": deque,
}


class Step(NamedTuple):
    """One replayed step. ``is_same``: the recorded driver decided the same."""

    now: datetime
    event: e.Event
    decision: tuple[Command, ...] | Exception
    is_same: bool


def read(path: Path) -> Any:
    return json.loads(gzip.decompress(path.read_bytes()))


def is_readable(recording: Any) -> bool:
    """Return whether this version has the same classes and fields as a recording."""
    try:
        restored([step["event"] for step in recording["steps"]])
        driver = restored(recording["driver"])
        return _has_fields_of(driver, Driver(driver.config, now=driver._now))
    except (AttributeError, KeyError, TypeError, ValueError):
        return False


def _has_fields_of(recorded: object, new: object) -> bool:
    """Return whether ``recorded`` and its parts have each attribute that ``new`` has."""
    if isinstance(new, Enum) or type(recorded) is not type(new):
        return True
    return all(
        hasattr(recorded, name) and _has_fields_of(getattr(recorded, name), part)
        for name, part in getattr(new, "__dict__", {}).items()
    )


def replay(recording: Any) -> Iterator[Step]:
    driver: Driver = restored(recording["driver"])
    # This is one object, which the recording has three times.
    driver._slots._held = driver._trials._held = driver._held
    for step in recording["steps"]:
        now, event = restored(step["now"]), _about_own_commands(restored(step["event"]), driver)
        try:
            commands = driver.step(event, now=now)
        except Exception as error:
            yield Step(now, event, error, type(error).__name__ == step["decision"])
            return
        yield Step(now, event, commands, serialize_for_recording(commands) == step["decision"])


def _about_own_commands(event: e.Event, driver: Driver) -> e.Event:
    """Let a fault name the driver's commands: recorded ones lack their private texts."""
    if not isinstance(event, e.StoreFaulted):
        return event
    own = {str(serialize_for_recording(each)): each for each in driver._in_flight._commands}
    return replace(
        event, commands=tuple(own.get(str(serialize_for_recording(c)), c) for c in event.commands)
    )


def restored(value: Any) -> Any:
    """Return the value that ``described`` has described."""
    if isinstance(value, list):
        return [restored(each) for each in value]
    if not isinstance(value, dict):
        return value
    ((path, content),) = value.items()
    if path in PLAIN:
        return PLAIN[path](restored(content))
    return _built(_class(path), content)


def _built(kind: Any, content: Any) -> Any:
    if issubclass(kind, Enum):
        return kind[content]
    parts = {name: restored(part) for name, part in content.items()}
    if issubclass(kind, tuple):
        return tuple.__new__(kind, parts.values())
    if issubclass(kind, Struct):
        return kind(**parts)
    made = object.__new__(kind)
    for name, part in parts.items():
        object.__setattr__(made, name, part)
    return made


def _class(path: str) -> Any:
    module, _, name = path.rpartition(".")
    kind = getattr(sys.modules.get(module), name, None)
    if not isinstance(kind, type) or not kind.__module__.startswith("backwave_django.core."):
        raise ValueError(f"{path} is not a class of the core: use the version of the recording")
    return kind
