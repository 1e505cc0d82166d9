"""The flight recorder: the last steps of a driver, from which its decisions can be replayed.

The same events always give the same commands. So a copy of the driver and the events since then
reproduce whatever it did. A step costs one entry in a list. Nothing is converted before somebody
asks for the recording.

A *segment* is one such copy with the steps that followed it. The last two segments are kept.
"""

from collections import deque
from collections.abc import Mapping
from dataclasses import fields, is_dataclass
from datetime import datetime, timedelta
from enum import Enum
from typing import Any, Final, NamedTuple

from msgspec import Struct, structs

from backwave_django.core.driver import events as e
from backwave_django.core.driver.commands import Command
from backwave_django.core.driver.driver import Driver

#: A segment is full with this many steps, or if its payloads and outputs have this many characters.
MAX_SEGMENT_STEPS: Final = 100
MAX_SEGMENT_CHARS: Final = 1_000_000
#: Strings that may contain a customer's data. The driver only passes them on.
_PRIVATE: Final = frozenset(
    {"payload", "output", "tags", "about", "log", "message", "traceback", "trace", "waits"}
    | {"limit_key", "share", "progress", "holds", "awaiting_rekeying"}
)


class _RecordingSegment(NamedTuple):
    """A snapshot of a pump's decision logic, and each later event with its time and result."""

    driver: Driver
    steps: list[tuple[datetime, e.Event, tuple[Command, ...] | str]]


class FlightRecorder:
    """Wraps a pump's ``Driver``, and keeps its recent steps for bug reports."""

    def __init__(self, driver: Driver) -> None:
        self._driver = driver
        self._segments: deque[_RecordingSegment] = deque(maxlen=2)
        self._begin_segment()

    def step(self, event: e.Event, *, now: datetime) -> tuple[Command, ...]:
        """Pass ``event`` to the pump's ``Driver``, record the step, and return its commands."""
        if (
            len(self._segments[-1].steps) >= MAX_SEGMENT_STEPS
            or self._segment_chars >= MAX_SEGMENT_CHARS
        ):
            self._begin_segment()
        steps = self._segments[-1].steps
        try:
            commands = self._driver.step(event, now=now)
        except Exception as error:
            steps.append((now, event, type(error).__name__))
            raise
        steps.append((now, event, commands))
        self._segment_chars += _count_payload_chars(event)
        return commands

    def recording(self) -> dict[str, Any]:
        """Return a snapshot of the pump's ``Driver`` and all its later steps, as JSON values."""
        steps = [
            {
                "now": serialize_for_recording(now),
                "event": serialize_for_recording(event),
                "decision": serialize_for_recording(decision),
            }
            for segment in self._segments
            for now, event, decision in segment.steps
        ]
        return {"driver": serialize_for_recording(self._segments[0].driver), "steps": steps}

    def _begin_segment(self) -> None:
        self._segments.append(_RecordingSegment(_copy_mutable(self._driver), []))
        self._segment_chars = 0


def _count_payload_chars(event: e.Event) -> int:
    if isinstance(event, e.Claimed):
        return sum([len(str(job.payload)) for job in event.answer.jobs])
    if isinstance(event, e.AttemptsEnded):
        return sum([len(getattr(end, "output", None) or "") for end in event.ends])
    return 0


def serialize_for_recording(value: Any) -> Any:
    """Convert a pump's event, command or ``Driver`` to JSON values, without customer data."""
    if value is None or type(value) in {bool, int, float, str}:
        return value
    kind = type(value)
    return {f"{kind.__module__}.{kind.__name__}": _serialize_content(value)}


def _serialize_content(value: Any) -> Any:
    if isinstance(value, Enum):
        return value.name
    if _is_core_type(value):
        return {
            name: serialize_for_recording(_redact_field(name, field_value))
            for name, field_value in _fields_as_dict(value).items()
        }
    if isinstance(value, Mapping):
        return [
            [serialize_for_recording(key), serialize_for_recording(item)]
            for key, item in value.items()
        ]
    if isinstance(value, tuple | list | deque | set | frozenset):
        ordered = sorted(value) if isinstance(value, set | frozenset) else value
        return [serialize_for_recording(item) for item in ordered]
    return value // timedelta.resolution if isinstance(value, timedelta) else str(value)


def strip_row_values_from_error(problem: str) -> str:
    """Cut off the part of a database's error that quotes values."""
    return problem.partition("DETAIL:")[0].partition("CONTEXT:")[0].rstrip()


def _redact_field(name: str, value: object) -> object:
    """Return a field's value, without anything that may be customer data.

    A redacted value becomes ``"{}"``, which is also valid as tags.
    """
    if name.lstrip("_") in {"problem", "reason"} and type(value) is str:
        return strip_row_values_from_error(value)
    return "{}" if name.lstrip("_") in _PRIVATE and value else value


def _copy_mutable(value: Any) -> Any:
    """Copy the mutable parts of ``value``. ``deepcopy`` would slowly copy each job too."""
    kind = type(value)
    if kind is dict:
        return {key: _copy_mutable(item) for key, item in value.items()}
    if kind in {list, deque, set}:
        return kind(map(_copy_mutable, value))
    if not _is_core_type(value) or isinstance(value, tuple | Enum) or _is_frozen(value):
        return value
    if isinstance(value, Struct):
        return kind(**_copy_mutable(structs.asdict(value)))
    copy = object.__new__(kind)
    for name, field_value in _fields_as_dict(value).items():
        setattr(copy, name, _copy_mutable(field_value))
    return copy


def _is_core_type(value: object) -> bool:
    return type(value).__module__.startswith("backwave_django.core.")


def _is_frozen(value: Any) -> bool:
    if isinstance(value, Struct):
        return value.__struct_config__.frozen
    return hasattr(value, "__dataclass_params__") and value.__dataclass_params__.frozen


def _fields_as_dict(value: Any) -> dict[str, Any]:
    if isinstance(value, Struct):
        return structs.asdict(value)
    if is_dataclass(value):
        return {field.name: getattr(value, field.name) for field in fields(value)}
    return dict(value._asdict() if hasattr(value, "_asdict") else vars(value))
