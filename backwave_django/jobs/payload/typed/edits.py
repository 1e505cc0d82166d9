"""Lets upcasts and forms edit typed values as plain data, even if they fit no class any more.

Whatever an edit leaves alone keeps its class and its value.

Here, *object* is short for ``StoredObject``. ``to_plain`` turns objects into dicts. After the edit,
``apply_edit`` compares the result with the original, and wraps its parts in ``Edited``, ``Rebuilt``
and ``Replaceable``. These tell ``load`` what to do with each part.
"""

from collections.abc import Callable
from datetime import date, time, timedelta
from decimal import Decimal
from functools import partial
from typing import Any
from uuid import UUID

from msgspec import Struct
from msgspec.structs import replace

from backwave_django.jobs.payload.extended_types import ObjectFields, StoredObject


class Edited(Struct):
    """A value that must be converted to its annotated type, because it is new or has changed."""

    value: Any
    #: Whether it is a stored value that only has a new name.
    is_renamed: bool = False
    #: Whether it is a list with a dict that could be a copy of any of several objects.
    has_unclear_copy: bool = False


class Rebuilt(Struct):
    """Data whose structure differs from the stored value's.

    Stored objects may have been moved into it.
    """

    value: Any


class Replaceable(Struct):
    """An object that gets the annotated class, if the annotation no longer allows its own."""

    stored: StoredObject


def _map_objects(change: Callable[[StoredObject], Any], value: Any) -> Any:
    """Return a copy of a value, with ``change`` applied to its outermost objects."""
    cls = type(value)
    if cls is list or cls is tuple:
        return cls(_map_objects(change, item) for item in value)
    if cls is dict:
        return {key: _map_objects(change, item) for key, item in value.items()}
    return change(value) if cls is StoredObject else value


def to_plain(value: Any) -> Any:
    """Return a copy with dicts in place of objects, and values in place of enum members."""
    return _map_objects(_object_to_plain, value)


def _object_to_plain(value: StoredObject) -> Any:
    """Return an object's content. A dict of fields remembers the object as its ``origin``."""
    if value.items is not None:
        pairs = to_plain(value.items)
        try:
            return dict(pairs)
        except TypeError:  # Its keys are objects.
            return pairs
    if value.fields is None:
        return to_plain(value.value if value.secret is None else value.secret)
    fields = ObjectFields(to_plain(value.fields))
    fields.origin = value
    return fields


def _is_unchanged(plain: Any, edited: Any) -> bool:
    # Unlike ==, repr() tells 1 from True and from 1.0.
    return repr(plain) == repr(edited) and _has_same_origins(plain, edited)


def _has_same_origins(plain: Any, edited: Any) -> bool:
    """Return whether the dicts in two equal values also stand for the same stored objects.

    Objects of two classes can have equal fields, so an edit that swaps them shows only in
    ``ObjectFields.origin``, the object that each dict was made from.
    """
    if type(plain) is type(edited) is ObjectFields and edited.origin not in (None, plain.origin):
        return False
    if isinstance(plain, dict):
        return all(map(_has_same_origins, plain.values(), edited.values(), strict=False))
    return type(plain) not in {list, tuple} or all(
        map(_has_same_origins, plain, edited, strict=False)
    )


def restore_untouched(original: Any, submitted: Any, *, is_in_object: bool = False) -> Any:
    """Return a form's JSON with the untouched fields of objects as ``to_plain`` gives them.

    A form shows values such as decimals as text, which would otherwise count as an edit. JSON also
    turns tuples into lists. Both are undone only inside an object, which ``is_in_object`` tracks.
    """
    restore = partial(restore_untouched, is_in_object=is_in_object)
    if type(original) is StoredObject:
        shown = original.for_display()
        restored = restore_untouched(shown, submitted, is_in_object=True)
        # If nothing in the object was edited, return its plain form, which knows its origin.
        return to_plain(original) if repr(restored) == repr(to_plain(shown)) else restored
    if type(original) is type(submitted) is dict:
        return {key: restore(original.get(key), item) for key, item in submitted.items()}
    if {type(original), type(submitted)} <= {list, tuple} and len(original) == len(submitted):
        return type(original if is_in_object else submitted)(
            map(restore, original, submitted, strict=False)
        )
    is_shown_as_text = isinstance(original, Decimal | UUID | date | time | timedelta | bytes)
    is_untouched = is_in_object and is_shown_as_text and submitted == str(original)
    return original if is_untouched else submitted


def apply_edit(original: Any, edited: Any) -> Any:
    """Return ``edited``, which began as ``to_plain(original)``, with the original's classes.

    The result depends on what has happened to the value:

    - Unchanged: it is the original, whose objects are ``Replaceable``.
    - An object, dict, list or tuple whose content has changed: it is ``Edited``, and each of its
      parts is compared with its own original in the same way.
    - Anything else: it is ``Edited`` and ``Rebuilt``, because it has no original to follow.
    """
    if type(edited) is ObjectFields and type(original) is StoredObject:
        # The edit may have moved another object to this place, so compare with that one.
        original = edited.origin or original
        edited = dict(edited)
    if _is_unchanged(to_plain(original), edited):
        return _mark_objects(original)
    cls = type(edited)
    if type(original) is StoredObject:
        result = _edit_object(original, edited)
        return Edited(Replaceable(result) if type(result) is StoredObject else result)
    if cls is type(original) is dict:
        return Edited(apply_edits(original, edited))
    if cls is type(original) and cls in {list, tuple}:
        items = cls(_edit_items(original, edited))
        return Edited(items, has_unclear_copy=_has_unclear_copy(original, edited))
    return Edited(Rebuilt(edited))


def apply_edits(original: dict[str, Any], edited: dict[str, Any]) -> dict[str, Any]:
    """Apply the edit of each value in a dict. A value keeps its class under a new name too."""
    # A new name counts as a rename if its value looks the same as that of a name that has gone.
    removed = {repr(to_plain(item)): item for name, item in original.items() if name not in edited}
    result = {}
    for name, item in edited.items():
        if name in original:
            result[name] = apply_edit(original[name], item)
        else:
            value = apply_edit(removed.get(repr(item)), item)
            result[name] = Edited(value, is_renamed=repr(item) in removed)
    return result


def _mark_objects(value: Any) -> Any:
    """Mark the objects in an unchanged value, because their annotations may name new classes."""
    return _map_objects(
        lambda stored: Replaceable(replace(stored, fields=_mark_objects(stored.fields))), value
    )


def _edit_items(original: Any, edited: Any) -> list[Any]:
    """Find each item's original: the one that it equals or came from, or the one in its place."""
    # The originals by their plain form. Reversed, so that ``pop`` takes equal ones in order.
    unchanged: dict[str, list[Any]] = {}
    for item in reversed(original):
        unchanged.setdefault(repr(to_plain(item)), []).append(item)
    # If the length has changed, an index no longer says which original an item had.
    at_position = original if len(original) == len(edited) else [None] * len(edited)
    own_ids = set(map(id, original))

    def edit(before: Any, item: Any) -> Any:
        if equals := unchanged.get(repr(item)):
            before = equals.pop()
        elif type(item) is ObjectFields and id(item.origin) in own_ids:
            before = item.origin
        return apply_edit(before, item)

    return list(map(edit, at_position, edited, strict=False))


def _has_unclear_copy(original: Any, edited: Any) -> bool:
    """Return whether an edited list has a plain dict that could stem from any of several objects.

    A copy such as ``{**item}`` loses its ``origin``, so only its fields or its index identify it.
    """
    # For each plain form among the original objects, the import paths of their classes.
    paths: dict[str, set[str]] = {}
    for item in original:
        if type(item) is StoredObject and item.fields is not None:
            paths.setdefault(repr(to_plain(item)), set()).add(item.path)
    class_count = len(set().union(*paths.values()))
    # Nothing can be mixed up without objects, or if all have one class and the list has not shrunk.
    if not class_count or (class_count == 1 and len(edited) >= len(original)):
        return False
    return any(type(item) is dict and len(paths.get(repr(item), ())) != 1 for item in edited)


def _edit_object(original: StoredObject, edited: Any) -> Any:
    """Return the object with its edited content, or ``Rebuilt`` if that has another shape."""
    if original.fields is not None and type(edited) is dict:
        fields = apply_edits(original.fields, edited)
        # Pydantic counts a field as unset if it has only got its default. An edit sets it.
        unset = [name for name in original.unset if not isinstance(fields.get(name), Edited)]
        return replace(original, fields=fields, unset=unset)
    if original.member and type(edited) is type(original.value):
        # Drop the old enum member's name, so that the new value decides the member.
        return replace(original, member="", value=edited)
    if original.secret is not None and type(edited) is dict and edited.keys() == {"secret"}:
        edited = edited["secret"]  # A form shows it like this.
    if original.secret is not None and type(edited) is type(original.secret):
        return replace(original, secret=edited)
    return Rebuilt(edited)
