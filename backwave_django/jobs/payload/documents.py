"""Reads JSON that people type into a form or an option, or save with an editor."""

import json
from collections import Counter
from json import detect_encoding
from math import isfinite
from typing import Any

from backwave_django.core.errors import InvalidOption
from backwave_django.core.strings import strip_invisible


class WrittenFloat(float):
    """A number of a JSON text that remembers its digits, in case it is meant as a ``Decimal``."""

    text: str


def read_json(document: str | bytes, *, option: str, keeps_digits: bool = False) -> Any:
    """Return the value of a JSON text. Bytes are UTF-8, UTF-16 or UTF-32.

    Raises ``InvalidOption`` that names the cause, also for input that Python would silently
    misread: a name that an object has twice, and a number that is not finite. With
    ``keeps_digits``, each float is a ``WrittenFloat``, which ``resolve_decimals`` must replace.
    """
    try:
        text = document if isinstance(document, str) else document.decode(detect_encoding(document))
        if not strip_invisible(text):
            raise ValueError("it is empty")  # noqa: TRY301 - a cause like the others
        return json.loads(
            strip_invisible(text),
            object_pairs_hook=_build_dict_without_duplicates,
            parse_float=_parse_written_float if keeps_digits else _parse_finite_float,
            parse_constant=_parse_finite_float,
        )
    except RecursionError:
        cause = "it is nested too deeply"
    except ValueError as error:
        cause = str(error)
    raise InvalidOption(option, document[:40], f"not valid JSON ({cause})")


def _build_dict_without_duplicates(pairs: list[tuple[str, object]]) -> dict[str, object]:
    parsed = dict(pairs)
    if len(parsed) < len(pairs):
        ((name, _count),) = Counter(name for name, _value in pairs).most_common(1)
        raise ValueError(f"an object has the name {name!r} twice")
    return parsed


def _parse_finite_float(text: str) -> float:
    if not isfinite(number := float(text)):
        raise ValueError(f"{text[:20]} is not a finite number")
    return number


def _parse_written_float(text: str) -> WrittenFloat:
    number = WrittenFloat(_parse_finite_float(text))
    number.text = text
    return number
