"""Hides the secrets among a schedule's arguments in its form, and restores them on saving.

The form shows the arguments as JSON, with asterisks, the *mask*, in place of each secret. Saving
compares three versions: ``stored`` in the row, ``shown`` in the form, and ``submitted`` by the
user. A mask that the user has left alone gets its stored value back.
"""

import json
from typing import Any

from django import forms
from django.utils.translation import gettext as _

from backwave_django.admin.argument_fields import SHOWN_AS_TEXT
from backwave_django.core.errors import InvalidOption, ValueDoesNotFit
from backwave_django.jobs.masking.values import mask_call
from backwave_django.jobs.payload.codec import (
    OBJECT_DECODER,
    decode_call,
    decode_call_with_positional_count,
)
from backwave_django.jobs.payload.extended_types import MASK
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
    return _restore(submitted, shown, decode_schedule_arguments(row))


def _restore(submitted: object, shown: Any, stored: Any) -> object:
    """Restore what the form could not show of one value: its secrets, and types such as times.

    An unchanged value with either of these is replaced by the ``stored`` one. In a dict or a list,
    each item is compared with its own earlier versions, which are ``None`` for a new item. Any
    other value stays as submitted, unless it has a mask, which then stands for no known secret.
    """
    has_mask = MASK in repr(submitted)
    if submitted == shown and (has_mask or isinstance(stored, SHOWN_AS_TEXT)):
        return stored
    # Items can be traced by their keys only if the form has shown these as they are stored.
    if isinstance(submitted, dict) and isinstance(shown, dict) and shown.keys() == stored.keys():
        return {
            name: _restore(item, shown.get(name), stored.get(name))
            for name, item in submitted.items()
        }
    if isinstance(submitted, list) and isinstance(shown, list):
        restored = []
        for index, item in enumerate(submitted):
            origin = _find_origin(index, submitted, shown)
            if origin is None:
                restored.append(_restore(item, None, None))
            else:
                restored.append(_restore(item, shown[origin], stored[origin]))
        return restored
    if not has_mask:
        return submitted
    message = _(
        "A value with %(mask)s was changed or moved, so its secret cannot be kept. Undo that "
        "change, or type the whole value, including the secret."
    )
    raise forms.ValidationError(message, params={"mask": MASK})


def _find_origin(index: int, submitted: list[object], shown: list[object]) -> int | None:
    """Return where an item of an edited list was before, or ``None`` if that is not certain."""
    item = submitted[index]
    if shown.count(item) == 1:
        return shown.index(item)
    if len(submitted) != len(shown):
        return None
    # The item has kept its place if it is unchanged, or if it is the only one that was changed.
    changed = [place for place, before in enumerate(shown) if submitted[place] != before]
    return index if index not in changed or changed == [index] else None
