"""Redaction of a job's values: users see their shape, or the values with secrets masked.

Nothing in here is HTML: templates escape what these functions return.
"""

import json
import re
from collections.abc import Callable
from datetime import date, time, timedelta
from decimal import Decimal
from io import StringIO
from typing import Final
from uuid import UUID

from django.utils.translation import gettext as _

from backwave_django.core.errors import UndecodablePayload
from backwave_django.jobs.payload.codec import BESIDE_CALL, decode
from backwave_django.jobs.payload.encryption import NoKey, decrypt
from backwave_django.monitor.masks import is_secret, kwargsrepr_of, mask_secrets

#: The maximum number of characters of a value that a page shows.
MAX_CHARS: Final = 16_000
PREVIEW_CHARS: Final = 80
#: The maximum number of keys that the shape of a dict lists.
MAX_ITEMS: Final = 50

_NAME: Final = re.compile(r'"([^"]*)":')
_ENCODER: Final = json.JSONEncoder(indent=2, ensure_ascii=False, default=str)


def shape_of(text: str | None) -> str:
    """Return the keys, types and sizes of an encoded value, and none of its values."""
    return _render(text, _shape, shows_values=False)


def values_of(text: str | None, *, is_whole: bool = False) -> str:
    """Return an encoded value with secrets masked, cut to ``MAX_CHARS`` unless ``is_whole``."""
    return _render(text, mask_secrets, is_whole=is_whole)


def replies_of(text: str | None, *, is_whole: bool = False) -> str:
    """Return the output of a job that sent mail, decrypted if this process has the key."""
    try:
        return _render(text, decrypt, is_whole=is_whole)
    except NoKey:
        return values_of(text, is_whole=is_whole)


def is_cut(shown: str) -> bool:
    """Return whether a value that this module has rendered for a page is incomplete."""
    return len(shown) > MAX_CHARS


def start_of(start: str) -> str:
    """Return the start of an encoded value, which cannot be decoded, up to its first secret."""
    secrets = (name.end() for name in _NAME.finditer(start) if is_secret(name[1]))
    return f"{mask_secrets(start[: next(secrets, None)])}…"


def preview_of(payload: str | None) -> str:
    """Return a one-line preview of a job's arguments, or "…" if ``payload`` is ``None``.

    Arguments without a name are left out, because only a name can show that a value is a secret.
    """
    try:
        call = None if payload is None else decode(payload)
    except UndecodablePayload:
        call = None
    if not (isinstance(call, dict) and isinstance(named := mask_secrets(call.get("kwargs")), dict)):
        return "…"
    parts = [
        f"{name}={json.dumps(value, ensure_ascii=False, default=_kind)}"
        for name, value in named.items()
    ]
    line = _note_on_undecoded(call) or ", ".join(["…", *parts] if call.get("args") else parts)
    return line if len(line) <= PREVIEW_CHARS else f"{line[: PREVIEW_CHARS - 1]}…"


def _note_on_undecoded(call: object, *, shows_values: bool = True) -> str:
    """Return a note on a Celery task's pickled or compressed arguments; ``""`` for other calls."""
    named = kwargsrepr_of(call)
    if named is None:
        return ""
    if not (shows_values and named):
        return _("not decoded")
    return _("not decoded, kwargsrepr: %(text)s") % {"text": named}


def _kind(value: object) -> str:
    """Return a simple non-JSON value as text, and only the type of one that could hold secrets."""
    simple = isinstance(value, UUID | Decimal | date | time | timedelta)
    return str(value) if simple else f"<{type(value).__name__}>"


def size_of(text: str | None) -> int:
    """Return the size of ``text`` in UTF-8 bytes, or 0 for ``None``."""
    return len((text or "").encode())


def _render(
    text: str | None,
    view: Callable[[object], object],
    *,
    shows_values: bool = True,
    is_whole: bool = False,
) -> str:
    if text is None:
        return ""
    try:
        value = decode(text)
    except UndecodablePayload as error:
        return _("This value cannot be decoded: %(problem)s") % {"problem": error.problem}
    if note := _note_on_undecoded(value, shows_values=shows_values):
        return note if is_whole else _cut(note)
    if is_whole:
        return json.dumps(view(_plain(value)), ensure_ascii=False, default=str)
    # Indentation multiplies the size of a deep value, so only what is shown gets written.
    shown = StringIO()
    for piece in _ENCODER.iterencode(view(_plain(value))):
        shown.write(piece[: MAX_CHARS + 1])
        if shown.tell() > MAX_CHARS:
            break
    return _cut(shown.getvalue())


def _cut(text: str) -> str:
    return f"{text[:MAX_CHARS]}\n{_('… more characters are not shown')}" if is_cut(text) else text


def _plain(value: object) -> object:
    """Return only a payload's ``args`` and ``kwargs``, or just ``kwargs`` if ``args`` is empty."""
    if isinstance(value, dict) and value.keys() - BESIDE_CALL == {"args", "kwargs"}:
        args, kwargs = value["args"], value["kwargs"]
        return {"args": args, "kwargs": kwargs} if args else kwargs
    return value


def _shape(value: object) -> object:
    if isinstance(value, dict) and any("@" in str(key) for key in value):
        return f"dict({len(value)})"  # Its keys are addresses, as in the merge data of a mail.
    if isinstance(value, dict):
        shown = {key: _shape(item) for key, item in list(value.items())[:MAX_ITEMS]}
        if len(value) > MAX_ITEMS:
            shown["…"] = f"{len(value) - MAX_ITEMS} more"
        return shown
    if isinstance(value, list | tuple):
        kinds = sorted({type(item).__name__ for item in value})
        return f"{type(value).__name__}({len(value)}) of {', '.join(kinds) or 'nothing'}"
    if isinstance(value, str | bytes):
        return f"{type(value).__name__}({len(value)})"
    return type(value).__name__
