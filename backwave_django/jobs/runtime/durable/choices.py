"""The values that the admin offers for an event."""

import json
from collections.abc import Iterable, Mapping
from enum import Enum
from itertools import islice
from typing import Final

from backwave_django.core.errors import InvalidOption
from backwave_django.jobs.payload.values import encode_value

_MAX_CHOICES: Final = 100
_MAX_LABEL_CHARS: Final = 200


def encode_choices(choices: object) -> dict[str, str]:
    """Return each choice as an event stores it, by its label. Raises ``InvalidOption``."""
    if isinstance(choices, str | bytes | Mapping) or not isinstance(choices, Iterable):
        raise InvalidOption("choices", choices, 'must be a list, such as ["approved", "refused"]')
    values = list(islice(choices, _MAX_CHOICES + 1))
    if not 1 <= len(values) <= _MAX_CHOICES:
        raise InvalidOption("choices", choices, f"must have 1 to {_MAX_CHOICES} values")
    encoded = {
        _label_choice(value): encode_value(value, wire_name=None, where="choices")
        for value in values
    }
    if len(encoded) < len(values):
        raise InvalidOption("choices", choices, "has two values that look the same")
    return encoded


def _label_choice(value: object) -> str:
    match value:
        case Enum():
            label = str(value.name)
        case str():
            label = value
        case int() | None:
            label = json.dumps(value)
        case _:
            hint = "must be strings, integers, booleans, None or members of an enum"
            raise InvalidOption("choices", value, hint)
    if not (label.strip() and label.isprintable() and len(label) <= _MAX_LABEL_CHARS):
        hint = f"must each be one line of 1 to {_MAX_LABEL_CHARS} characters"
        raise InvalidOption("choices", value, hint)
    return label
