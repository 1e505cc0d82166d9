"""Restores what a field of JSON could not show of a stored value, after a user has edited it."""

from typing import Any

from django import forms
from django.utils.translation import gettext as _

from backwave_django.admin.argument_fields import SHOWN_AS_TEXT
from backwave_django.jobs.payload.extended_types import MASK


def restore_unshown_values(submitted: object, shown: Any, stored: Any) -> object:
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
            name: restore_unshown_values(item, shown.get(name), stored.get(name))
            for name, item in submitted.items()
        }
    if isinstance(submitted, list) and isinstance(shown, list):
        restored = []
        for index, item in enumerate(submitted):
            origin = _find_origin(index, submitted, shown)
            if origin is None:
                restored.append(restore_unshown_values(item, None, None))
            else:
                restored.append(restore_unshown_values(item, shown[origin], stored[origin]))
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
