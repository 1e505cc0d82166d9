"""The codec of positions and answers, which a replay must get as the first attempt had them.

Beyond the payload codec, it keeps job handles and text from ``mark_safe``. Other readers, such as
the admin and older pumps, get a job's ID and plain text.
"""

from __future__ import annotations

import json
import re
from typing import Any, Final

from django.utils.safestring import SafeString

from backwave_django.jobs.handles import JobHandle
from backwave_django.jobs.payload import extended_types as tags
from backwave_django.jobs.payload.codec import decode, encode
from backwave_django.jobs.runtime.job_warnings import warn

#: White space before a text that is safe. JSON escapes these characters inside of texts.
_SAFE: Final = "\r\t\r"
_SAFE_TEXT: Final = re.compile(_SAFE + r'("(?:[^"\\]|\\.)*+")')


def encode_saved(value: object, *, where: str, limit: int) -> str:
    """Like ``encode``. Logs a warning if a replay will get a simpler value."""
    simplified: set[str] = set()

    def write(odd: object) -> str | None:
        if type(odd) is JobHandle:
            return tags.noted("uuid", f'"{odd.id}"', note={"created": odd.created})
        if type(odd) is SafeString:
            return _SAFE + encode(str.__str__(odd), where=where, limit=limit)
        simplified.add(type(odd).__name__)
        return None

    token = tags.write_odd.set(write)
    try:
        text = encode(value, where=where, limit=limit)
    finally:
        tags.write_odd.reset(token)
    if simplified:
        warn(
            "%s was saved without its %s, so a replay gets plain text or a fixed offset: "
            "use str, or zoneinfo.ZoneInfo",
            where,
            " and ".join(sorted(simplified)),
        )
    return text


def decode_saved(text: str) -> Any:
    """Return the value that ``encode_saved`` wrote. Raises ``UndecodablePayload``."""
    return decode(_SAFE_TEXT.sub(r'{"$safe":\1}', text), tagged=_DECODER)


def _restore(pairs: list[tuple[str, Any]]) -> object:
    match pairs:
        case [("$safe", str(text))]:
            return SafeString(text)
        case [("$uuid", {"created": bool(created)}), ("$uuid", str(job_id))]:
            return JobHandle(job_id, created=created)
        case [("$int", dict(note)), ("$int", str(digits))]:
            return tags.NotedInt(int(digits, 16), note)
        case _:
            return tags.restore(pairs)


_DECODER: Final = json.JSONDecoder(object_pairs_hook=_restore)
