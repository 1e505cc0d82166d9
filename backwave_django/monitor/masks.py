"""The arguments that pages mask and searches skip, because their names suggest a secret.

A name is read as words, whatever its case and separators. In doubt a name is masked: any ``*_key``
counts as a secret unless its first part is known to be harmless, because ``stripe_key`` and
``issue_key`` look alike. The ``MASKS`` setting corrects the rule in both directions.
"""

import json
import re
from collections.abc import Iterator
from functools import lru_cache
from typing import Any, Final

from backwave_django.conf import get_config
from backwave_django.jobs.payload.codec import MESSAGE
from backwave_django.jobs.payload.extended_types import MASK, Secret

_CAMEL_CASE: Final = re.compile(r"(?<=[a-z])(?=[A-Z])|(?<=[A-Z])(?=[A-Z][a-z]{2})")
_WORD: Final = re.compile(r"[^\W\d_]+|\d+")
#: These patterns read the words of a name, in lower case and joined by blanks.
_SECRET: Final = re.compile(
    r"""(?x)
    pass(?:w|phrase|code) | secret(?!ar) | token(?!i[sz]) | credential | cookie | signature
    | authori[sz]ation | auth(?!or) | private | jwt
    | (?:pass|pwd|keys?)\b | key(?:data|file|pair|store) | (?:api|access)key
    """
)
_HARMLESS: Final = re.compile(
    r"""(?x) \b(?:
    (?: s\ 3 | object | file | storage | cache | idempotency | unique | limit | primary | foreign
      | partition | sort | routing | public )\ ?keys?
    | (?:max|input|output|prompt|completion|total)\ tokens | is\ private
    | bypass | compass | hockey | monkey | turkey
    )\b"""
)
#: Each name that ``_SECRET`` matches contains one of these.
_STEMS: Final = "pass|pwd|secret|token|credential|cookie|signature|auth|private|jwt|key"


def is_secret(name: object) -> bool:
    """Return whether a value under this name is likely to be a secret."""
    masks = get_config().masks
    return isinstance(name, str) and _is_secret(name, masks.hide, masks.show)


@lru_cache(maxsize=1024)
def _is_secret(name: str, hide: tuple[str, ...], show: tuple[str, ...]) -> bool:
    words = _words(name)
    if words in map(_words, show):
        return False
    is_listed = any(f" {_words(each)} " in f" {words} " for each in hide)
    return is_listed or _SECRET.search(_HARMLESS.sub("", words)) is not None


def _words(name: str) -> str:
    return " ".join(_WORD.findall(_CAMEL_CASE.sub(" ", name))).lower()


def secret_stems() -> str:
    """Return a regex for the database that matches a part of every masked name, in lower case."""
    listed = (max(_words(name).split(), key=len) for name in get_config().masks.hide)
    return "|".join([_STEMS, *listed])


def kwargsrepr_of(call: Any) -> str | None:
    """Return Celery's ``kwargsrepr`` of a task whose arguments are pickled or compressed.

    The text is empty if it may name a secret. Returns ``None`` for any other payload.
    """
    try:
        message = json.loads(call[MESSAGE])
        if call["args"] or call["kwargs"] or "body" not in message or "masks" in message:
            return None
        named = str(message["headers"].get("kwargsrepr") or "{}")
    except (LookupError, TypeError, ValueError, AttributeError):  # This is not a task of Celery.
        return None
    return "" if named == "{}" or any(map(is_secret, re.split("['\"=,]", named))) else named


def mask_secrets(value: object) -> object:
    """Return a copy of a value in which items with a secret-looking key are masked."""
    if isinstance(value, dict):
        return {key: MASK if is_secret(key) else mask_secrets(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [mask_secrets(item) for item in value]
    return value


def masked_names(value: object) -> Iterator[str]:
    """Yield the keys in a value whose items pages do not show, at any depth."""
    if isinstance(value, dict):
        for key, item in value.items():
            is_masked = is_secret(key) or isinstance(item, Secret)
            yield from [key] if is_masked else masked_names(item)
    elif isinstance(value, list | tuple):
        for item in value:
            yield from masked_names(item)
