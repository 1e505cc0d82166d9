"""Whether two encoded values are equal, although their texts may differ.

The rule is Python's ``==``, so the order of a dict and the zone of a ``datetime`` do not matter.
Typed values are compared by their class and their stored content. Restoring them instead would run
the project's validators, and would fail in a process that cannot import the class.
"""

from collections.abc import Sequence
from typing import Any

from backwave_django.core.errors import UndecodablePayload
from backwave_django.jobs.payload.codec import OBJECT_DECODER, decode
from backwave_django.jobs.payload.extended_types import StoredObject


def are_encoded_values_equal(first: str, second: str) -> bool:
    """Return whether two results of ``encode_value`` hold equal values.

    A text that cannot be decoded is equal only to itself.
    """
    if first == second:
        return True
    try:
        return _are_equal(
            decode(first, tagged_decoder=OBJECT_DECODER),
            decode(second, tagged_decoder=OBJECT_DECODER),
        )
    except UndecodablePayload, ArithmeticError:  # Comparing Decimal("sNaN") raises.
        return False


def _are_equal(first: Any, second: Any) -> bool:
    if type(first) is not type(second):
        return bool(first == second)
    if isinstance(first, StoredObject):
        return _are_objects_equal(first, second)
    if isinstance(first, dict):
        if first.keys() != second.keys():
            return False
        return all(_are_equal(item, second[key]) for key, item in first.items())
    if isinstance(first, list | tuple):
        return len(first) == len(second) and all(map(_are_equal, first, second, strict=False))
    return bool(first == second)


def _are_objects_equal(first: StoredObject, second: StoredObject) -> bool:
    # The checksums in ``types`` change with a deploy, and ``unset`` only says how the object was
    # built. Neither is a part of the value.
    for name in ("path", "member", "fields", "secret", "value", "attributes"):
        if not _are_equal(getattr(first, name), getattr(second, name)):
            return False
    return _have_equal_items(first.items or (), second.items or ())


def _have_equal_items(first: Sequence[list[Any]], second: Sequence[list[Any]]) -> bool:
    """Return whether two dicts, stored as pairs of a key and a value, are equal in any order."""
    # A stored key may be unhashable, so its text puts the pairs in order.
    return _are_equal(
        sorted(first, key=lambda pair: repr(pair[0])),
        sorted(second, key=lambda pair: repr(pair[0])),
    )
