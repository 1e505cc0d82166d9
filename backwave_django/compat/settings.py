"""Keys of ``BACKWAVE`` that earlier releases had."""

import re
from collections.abc import Mapping
from typing import Any, Final

from msgspec import Struct, field

from backwave_django.core.errors import InvalidOption
from backwave_django.core.settings.validators import (
    Reader,
    flag,
    one_of,
    optional,
    refusal,
    text,
    whole,
)


def _read_url(value: object, where: str) -> str:
    url = text(maximum=10_000)(value, where)
    if re.match(r"(?!postgres(ql)?://)[\w+.-]+://", url):
        raise InvalidOption(where, "***", "must begin with postgresql://")
    return url


#: Each key with its reader, the field of ``Config`` that keeps its purpose, and what to do instead.
_KEYS: Final[dict[str, tuple[Reader[Any], str, str]]] = {
    "POOLER": (
        optional(one_of("transaction")),
        "pooler",
        'set "DISABLE_SERVER_SIDE_CURSORS": True in DATABASES',
    ),
    "DIRECT_URL": (optional(_read_url), "direct_url", 'set BACKWAVE["DIRECT_DATABASE"]'),
    "HISTORY": (
        one_of("off", "outcomes", "detail"),
        "history",
        'shorten BACKWAVE["RETENTION"], and give view_job_sensitive to few people',
    ),
    "EXPOSE_SENSITIVE": (flag, "expose_sensitive", "take away the permission view_job_sensitive"),
}


class Translation(Struct):
    """``BACKWAVE`` with its deprecated keys converted, and a deprecation note for each."""

    settings: Any
    fields: dict[str, Any] = field(default_factory=dict)
    deprecated: list[tuple[str, str]] = field(default_factory=list)


def translate(given: object) -> Translation:
    """Translate the deprecated keys in ``given``. Raises ``InvalidOption`` for an invalid value."""
    if not isinstance(given, Mapping):
        return Translation(given)
    found = Translation(dict(given))
    for key, (read, name, instead) in _KEYS.items():
        if key in given:
            found.fields[name] = read(found.settings.pop(key), f'BACKWAVE["{key}"]')
            found.deprecated.append((f'BACKWAVE["{key}"]', instead))
    if "SCHEDULES" in given:
        _translate_schedules(found.settings.pop("SCHEDULES"), found)
    if isinstance(groups := given.get("GROUPS"), Mapping):
        found.settings["GROUPS"] = {
            name: _translate_group(name, group, found) for name, group in groups.items()
        }
    return found


def _translate_schedules(given: object, found: Translation) -> None:
    where = 'BACKWAVE["SCHEDULES"]'
    if not isinstance(given, Mapping) or given.keys() - {"OWNER", "RELEASE"}:
        raise refusal(where, given, 'a dict with "OWNER", "RELEASE" or both')
    if "OWNER" in given:
        owner = found.settings.setdefault("SCHEDULE_OWNER", given["OWNER"])
        if owner != given["OWNER"]:
            raise InvalidOption(where, given, "remove it, because SCHEDULE_OWNER differs")
    release = optional(whole(minimum=0, maximum=2**63 - 1))(
        given.get("RELEASE"), f'{where}["RELEASE"]'
    )
    found.fields["schedule_release"] = release
    found.deprecated.append((where, 'set BACKWAVE["SCHEDULE_OWNER"], and migrate with new code'))


def _translate_group(name: object, given: object, found: Translation) -> object:
    if not isinstance(given, Mapping):
        return given
    group, where = dict(given), f'BACKWAVE["GROUPS"]["{name}"]'
    if "PURGE" in group:
        if not flag(group.pop("PURGE"), f'{where}["PURGE"]'):
            found.fields["without_purge"] = (*found.fields.get("without_purge", ()), name)
        found.deprecated.append((f'{where}["PURGE"]', "set RETENTION to keep jobs for longer"))
    if group.get("CONNECTIONS") == "reuse":
        group["CONNECTIONS"] = "fresh"
        found.deprecated.append((f'{where}["CONNECTIONS"] = "reuse"', "remove it"))
    return group
