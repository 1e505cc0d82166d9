"""The names that suggest a secret.

A name is read as words, whatever its case and separators. In doubt a name is masked: any ``*_key``
counts as a secret unless its first part is known to be harmless, because ``stripe_key`` and
``issue_key`` look alike. The ``MASKS`` setting corrects the rule in both directions.
"""

import re
from enum import IntEnum
from functools import cache, lru_cache
from typing import Final

from django.core.signals import setting_changed
from django.dispatch import receiver

from backwave_django.conf import get_config

#: Matches between the words of ``apiKey`` and of ``APIKey``.
_CAMEL_CASE_BOUNDARY: Final = re.compile(r"(?<=[a-z])(?=[A-Z])|(?<=[A-Z])(?=[A-Z][a-z]{2})")
#: A run of letters, or a run of digits.
_WORD_PATTERN: Final = re.compile(r"[^\W\d_]+|\d+")
#: A name that may be that of a secret. This pattern and the following ones read the words of a
#: name, in lower case and joined by spaces. The lookaheads spare "secretary", "tokenize" and
#: "author".
_SECRET_NAME_PATTERN: Final = re.compile(
    r"""(?x)
    pass(?:w|phrase|code) | secret(?!ar) | token(?!i[sz]) | credential | cookie | signature
    | authori[sz]ation | auth(?!or) | private | jwt | \bt?otp\b
    | (?:pass|pwd|keys?)\b | key(?:data|file|pair|store) | (?:api|access)key
    """
)
#: The phrases that only look like secrets. They are removed from a name before it is judged.
_HARMLESS_NAME_PATTERN: Final = re.compile(
    r"""(?x) \b(?:
    (?: s\ 3 | object | file | storage | cache | idempotency | unique | limit | primary | foreign
      | partition | sort | routing | public )\ ?keys?
    | (?:max|input|output|prompt|completion|total)\ tokens | is\ private
    | bypass | compass | hockey | monkey | turkey
    )\b"""
)
#: The words that leave little doubt, unlike ``key``, ``private`` or ``signature`` alone.
_CREDENTIAL_NAME_PATTERN: Final = re.compile(
    r"""(?x)
    pass | pwd | secret | token | credential | cookie | auth | jwt | otp
    | (?:api|access|private|signing|encryption|master|session|licen[cs]e|ssh)\ ?key
    """
)
_PASSWORD_NAME_PATTERN: Final = re.compile(r"(?:pass(?:word|wd|phrase|code)|pwd|otp)$")
_QUANTITY: Final = r"count|limit|length|size|budget|usage|used|cost|ttl|timeout|attempts"
#: A number under such a name is a quantity, whereas ``token=123456`` may be a one-time code.
_COUNT_NAME_PATTERN: Final = re.compile(rf"\btokens\b|^(?:n|num|max|min) |\b(?:{_QUANTITY})$")
#: The last word of a name that describes a secret or goes with one, such as ``token_type``.
_DETAIL_NAME_PATTERN: Final = re.compile(
    rf"""(?x) \b(?: {_QUANTITY} | type | kind | name | id | method | mode | scheme | scope | status
    | provider | backend | version | path | file | user | username | email | host | port | region
    | at | in | expiry | expires ) s?$"""
)
#: Each name that ``_SECRET_NAME_PATTERN`` matches contains one of these.
_SENSITIVE_NAME_STEMS: Final = (
    *("pass", "pwd", "secret", "token", "credential", "cookie"),
    *("signature", "auth", "private", "jwt", "key", "otp"),
)


class _NameKind(IntEnum):
    """What a name says about its value."""

    HARMLESS = 0
    #: A number is harmless, and anything else may be a secret, as in ``token_count``.
    QUANTITY = 1
    #: The value may be a secret, as in ``key``.
    DOUBTFUL = 2
    #: A number is harmless, and anything else is a secret, as in ``tokens``.
    QUANTITY_OR_CREDENTIAL = 3
    #: The value is a secret, as in ``password``.
    CREDENTIAL = 4


def is_secret(name: object, value: object = None) -> bool:
    """Return whether ``value``, or an unknown value, is masked under this name."""
    if not (isinstance(name, str) and (kind := _classify(name))):
        return False
    is_number = type(value) in {int, float}
    return not (is_number and kind in {_NameKind.QUANTITY, _NameKind.QUANTITY_OR_CREDENTIAL})


def names_a_credential(name: str) -> bool:
    """Return whether a masked value under this name is a secret, however ordinary it looks."""
    return _classify(name) >= _NameKind.QUANTITY_OR_CREDENTIAL


def names_a_password(name: str) -> bool:
    """Return whether a masked name is that of a secret that people type, unlike a token."""
    return bool(_PASSWORD_NAME_PATTERN.search(name.lower()))


def names_a_detail(name: str) -> bool:
    """Return whether a name inside a secret dictionary is one like ``user`` or ``region``."""
    ends_in_detail = bool(_DETAIL_NAME_PATTERN.search(_to_lowercase_words(name)))
    return ends_in_detail and not names_a_credential(name)


def may_contain_secret_name(text: str) -> bool:
    """Return false if no part of ``text`` is a name that suggests a secret. This is fast."""
    return any(map(text.lower().__contains__, _list_stems()))


def build_secret_stem_regex() -> str:
    """Return a regex that, ignoring case, matches a part of every name that suggests a secret."""
    return "|".join(_list_stems())


@lru_cache(maxsize=4096)
def _classify(name: str) -> _NameKind:
    if not may_contain_secret_name(name):
        return _NameKind.HARMLESS
    masks = get_config().masks
    words = _to_lowercase_words(name)
    if words in map(_to_lowercase_words, masks.show):
        return _NameKind.HARMLESS
    if any(f" {_to_lowercase_words(hidden)} " in f" {words} " for hidden in masks.hide):
        return _NameKind.CREDENTIAL
    words = _HARMLESS_NAME_PATTERN.sub("", words)
    if not _SECRET_NAME_PATTERN.search(words):
        return _NameKind.HARMLESS
    may_be_count = _COUNT_NAME_PATTERN.search(words)
    if _CREDENTIAL_NAME_PATTERN.search(words) and not _DETAIL_NAME_PATTERN.search(words):
        return _NameKind.QUANTITY_OR_CREDENTIAL if may_be_count else _NameKind.CREDENTIAL
    return _NameKind.QUANTITY if may_be_count else _NameKind.DOUBTFUL


@cache
def _list_stems() -> tuple[str, ...]:
    """Return substrings of which each secret name has one, including the names in ``MASKS``."""
    hidden = (max(_to_lowercase_words(name).split(), key=len) for name in get_config().masks.hide)
    return (*_SENSITIVE_NAME_STEMS, *hidden)


@receiver(setting_changed)
def _forget_masks_setting(**_: object) -> None:
    _classify.cache_clear()
    _list_stems.cache_clear()


def _to_lowercase_words(name: str) -> str:
    return " ".join(_WORD_PATTERN.findall(_CAMEL_CASE_BOUNDARY.sub(" ", name))).lower()
