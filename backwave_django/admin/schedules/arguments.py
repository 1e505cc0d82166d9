"""Hides the secrets among a schedule's arguments in its form, and restores them on saving.

The form shows the arguments as JSON, with asterisks, the *mask*, in place of each secret. Saving
compares three versions: ``stored`` in the row, ``shown`` in the form, and ``submitted`` by the
user. A mask that the user has left alone gets its stored value back.
"""

import json
from typing import Any

from backwave_django.admin.unshown_values import restore_unshown_values
from backwave_django.core.errors import InvalidOption, ValueDoesNotFit
from backwave_django.jobs.masking.values import mask_call
from backwave_django.jobs.payload.codec import (
    OBJECT_DECODER,
    decode_call,
    decode_call_with_positional_count,
)
from backwave_django.jobs.payload.values import restore_objects
from backwave_django.models import Schedule


def decode_schedule_arguments(row: Schedule) -> Any:
    """Return a schedule's positional arguments as a list, or its keyword arguments as a dict."""
    try:
        args, kwargs = decode_call(row.payload)
    except ValueError:
        return {}
    return list(args) if args else kwargs


def read_stored_call(row: Schedule) -> tuple[tuple[object, ...], dict[str, object]]:
    """Return a schedule's positional and keyword arguments, with typed values as stored."""
    try:
        return decode_call_with_positional_count(row.payload, tagged_decoder=OBJECT_DECODER)[:2]
    except ValueError:
        return (), {}


def restore_schedule_arguments(row: Schedule) -> Any:
    """Like ``decode_schedule_arguments``, but with typed values. Raises ``InvalidOption``."""
    args, kwargs = read_stored_call(row)
    try:
        return restore_objects(list(args) or kwargs, wire_name=row.wire_name, where="arguments")
    except ValueDoesNotFit as error:
        raise InvalidOption("wire_name", row.wire_name, error.problem) from None


def render_masked_arguments(row: Schedule) -> str:
    """Return the JSON that the form shows for a schedule's arguments."""
    arguments = decode_schedule_arguments(row)
    if isinstance(arguments, list):
        masked: object = mask_call(row.wire_name, arguments, {})[0]
    else:
        masked = mask_call(row.wire_name, (), arguments)[1]
    return json.dumps(masked, ensure_ascii=False, default=str)


def find_unchanged_arguments(submitted: object, row: Schedule) -> set[str | int]:
    """Return the names or positions of the submitted arguments that are as the form showed them."""

    def to_texts(arguments: object) -> set[tuple[Any, str]]:
        if isinstance(arguments, dict):
            return {(name, json.dumps(value)) for name, value in arguments.items()}
        if isinstance(arguments, list):
            return set(enumerate(map(json.dumps, arguments)))
        return set()

    shown = json.loads(render_masked_arguments(row))
    return {key for key, _text in to_texts(submitted) & to_texts(shown)}


def restore_masked_arguments(submitted: object, row: Schedule) -> object:
    """Return the submitted arguments with the schedule's values in place of their masks.

    Raises ``ValidationError`` for a mask that cannot be traced to one stored value, so that
    asterisks never replace a secret.
    """
    shown = json.loads(render_masked_arguments(row))
    return restore_unshown_values(submitted, shown, decode_schedule_arguments(row))
