"""Keys of ``BACKWAVE`` that earlier releases had."""

import re
from collections.abc import Mapping
from typing import Any, Final

from msgspec import Struct, field

from backwave_django.core.errors import InvalidOption
from backwave_django.core.settings.validators import (
    Validator,
    allow_none,
    choice_validator,
    integer_validator,
    invalid_value_error,
    string_validator,
    validate_bool,
)


def _parse_postgresql_url(value: object, setting_name: str) -> str:
    url = string_validator(maximum=10_000)(value, setting_name)
    # Refuse a URL with any other scheme. A string that is not a URL is accepted.
    if re.match(r"(?!postgres(ql)?://)[\w+.-]+://", url):
        raise InvalidOption(setting_name, "***", "must begin with postgresql://")
    return url


#: Each key with its parser, the field of ``Config`` that keeps its purpose, and what to do instead.
_KEYS: Final[dict[str, tuple[Validator[Any], str, str]]] = {
    "POOLER": (
        allow_none(choice_validator("transaction")),
        "pooler",
        'set "DISABLE_SERVER_SIDE_CURSORS": True in DATABASES',
    ),
    "DIRECT_URL": (
        allow_none(_parse_postgresql_url),
        "direct_url",
        'set BACKWAVE["DIRECT_DATABASE"]',
    ),
    "HISTORY": (
        choice_validator("off", "outcomes", "detail"),
        "history",
        'shorten BACKWAVE["RETENTION"], and give view_job_sensitive to few people',
    ),
    "EXPOSE_SENSITIVE": (
        validate_bool,
        "expose_sensitive",
        "take away the permission view_job_sensitive",
    ),
}


class TranslatedSettings(Struct):
    """``BACKWAVE`` with its deprecated keys converted, and a deprecation note for each."""

    settings: Any
    #: The values for those fields of ``Config`` that only deprecated keys can set.
    fields: dict[str, Any] = field(default_factory=dict)
    deprecated: list[tuple[str, str]] = field(default_factory=list)


def translate_deprecated_settings(raw_settings: object) -> TranslatedSettings:
    """Translate the deprecated keys in ``raw_settings`` to their current form.

    Raises ``InvalidOption`` for an invalid value.
    """
    if not isinstance(raw_settings, Mapping):
        return TranslatedSettings(raw_settings)
    translation = TranslatedSettings(dict(raw_settings))
    for key, (parse, field_name, advice) in _KEYS.items():
        if key in raw_settings:
            translation.fields[field_name] = parse(
                translation.settings.pop(key), f'BACKWAVE["{key}"]'
            )
            translation.deprecated.append((f'BACKWAVE["{key}"]', advice))
    if "SCHEDULES" in raw_settings:
        _translate_schedules(translation.settings.pop("SCHEDULES"), translation)
    if isinstance(groups := raw_settings.get("GROUPS"), Mapping):
        translation.settings["GROUPS"] = {
            group_name: _translate_group(group_name, group, translation)
            for group_name, group in groups.items()
        }
    return translation


def _translate_schedules(raw_value: object, translation: TranslatedSettings) -> None:
    setting_name = 'BACKWAVE["SCHEDULES"]'
    if not isinstance(raw_value, Mapping) or raw_value.keys() - {"OWNER", "RELEASE"}:
        raise invalid_value_error(setting_name, raw_value, 'a dict with "OWNER", "RELEASE" or both')
    if "OWNER" in raw_value:
        owner = translation.settings.setdefault("SCHEDULE_OWNER", raw_value["OWNER"])
        if owner != raw_value["OWNER"]:
            raise InvalidOption(
                setting_name, raw_value, "remove it, because SCHEDULE_OWNER differs"
            )
    release = allow_none(integer_validator(minimum=0, maximum=2**63 - 1))(
        raw_value.get("RELEASE"), f'{setting_name}["RELEASE"]'
    )
    translation.fields["schedule_release"] = release
    translation.deprecated.append(
        (setting_name, 'set BACKWAVE["SCHEDULE_OWNER"], and migrate with new code')
    )


def _translate_group(name: object, raw_group: object, translation: TranslatedSettings) -> object:
    if not isinstance(raw_group, Mapping):
        return raw_group
    group = dict(raw_group)
    setting_name = f'BACKWAVE["GROUPS"]["{name}"]'
    if "PURGE" in group:
        if not validate_bool(group.pop("PURGE"), f'{setting_name}["PURGE"]'):
            translation.fields["without_purge"] = (
                *translation.fields.get("without_purge", ()),
                name,
            )
        translation.deprecated.append(
            (f'{setting_name}["PURGE"]', "set RETENTION to keep jobs for longer")
        )
    if group.get("CONNECTIONS") == "reuse":
        group["CONNECTIONS"] = "fresh"
        translation.deprecated.append((f'{setting_name}["CONNECTIONS"] = "reuse"', "remove it"))
    return group
