"""Encodes and decodes the values of ``@job`` functions, which may contain typed values.

The plain codec is tried first, so that plain data costs nothing more, and
the package ``typed`` is not even loaded.
"""

from collections.abc import Callable
from typing import Any

from backwave_django.core.bounds import MAX_OUTPUT_BYTES
from backwave_django.core.errors import UnserializableValue
from backwave_django.core.lifecycle.job import OBJECT_TAG
from backwave_django.jobs.payload.codec import OBJECT_DECODER, decode, encode
lazy from backwave_django.jobs.payload.typed import edits, load
lazy from backwave_django.jobs.payload.typed.dump import dump


def encode_value(
    value: object, *, wire_name: str | None, where: str, limit: int = MAX_OUTPUT_BYTES
) -> str:
    """Encode a value of the job type ``wire_name``. Raises the errors of ``encode``."""
    try:
        return encode(value, where=where, limit=limit)
    except UnserializableValue:
        pass  # It may be a typed value, whose errors should not be chained to this one.
    dumped = dump(value, wire_name=wire_name, where=where, limit=limit)
    return encode(dumped, where=where, limit=limit)


def decode_value(text: str, *, wire_name: str | None, where: str) -> Any:
    """Return the value that ``encode_value`` wrote. Raises ``UndecodablePayload``."""
    value = decode(text, tagged_decoder=OBJECT_DECODER)
    return restore_objects(value, wire_name=wire_name, where=where) if OBJECT_TAG in text else value


def restore_objects(
    value: object,
    *,
    wire_name: str | None,
    where: str,
    upcast: Callable[[Any], Any] | None = None,
) -> Any:
    """Restore the typed values in a result of ``OBJECT_DECODER``. Raises ``ValueDoesNotFit``."""
    if upcast is not None:
        value = edits.apply_edit(value, upcast(edits.to_plain(value)))
    return load.load(value, wire_name=wire_name, where=where)
