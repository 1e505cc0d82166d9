"""Reads JSON that people type into a form or an option, or save with an editor."""

import json
from collections import Counter
from collections.abc import Iterable
from json import detect_encoding
from math import isfinite
from typing import Any

from backwave_django.core.bounds import MAX_PAYLOAD_BYTES
from backwave_django.core.errors import InvalidOption
from backwave_django.core.strings import strip_invisible
from backwave_django.jobs.payload.codec import MAX_DEPTH


class WrittenFloat(float):
    """A number of a JSON text that remembers its digits, in case it is meant as a ``Decimal``."""

    text: str

    def __str__(self) -> str:
        # Pydantic and Django's forms read a ``Decimal`` from this.
        return self.text


def drop_digits(value: Any) -> Any:
    """Return JSON with a plain float in place of each ``WrittenFloat``."""
    cls = type(value)
    if cls is list or cls is tuple:
        return cls(map(drop_digits, value))
    if cls is dict:
        return {key: drop_digits(item) for key, item in value.items()}
    return float(value) if cls is WrittenFloat else value


def read_json_arguments(text: str, *, option: str) -> Any:
    """Return JSON that is yet to be converted to annotations, with a ``WrittenFloat`` per float.

    Raises ``InvalidOption``, also for JSON that no job could hold, because converting is slow.
    """
    if len("".join(text.split())) > MAX_PAYLOAD_BYTES:
        raise InvalidOption(option, text[:40], f"larger than {MAX_PAYLOAD_BYTES:,} bytes")
    value = read_json(text, option=option, keeps_digits=True)
    level = [value]
    for _depth in range(MAX_DEPTH + 2):
        level = [item for each in level for item in _get_items(each)]
    if level:
        raise InvalidOption(option, text[:40], f"nested deeper than {MAX_DEPTH} levels")
    return value


def _get_items(value: Any) -> Iterable[Any]:
    if type(value) is dict:
        return value.values()
    return value if type(value) is list else ()


def read_json(document: str | bytes, *, option: str, keeps_digits: bool = False) -> Any:
    """Return the value of a JSON text. Bytes are UTF-8, UTF-16 or UTF-32.

    Raises ``InvalidOption`` that names the cause, also for input that Python would silently
    misread: a name that an object has twice, and a number that is not finite. With
    ``keeps_digits``, each float is a ``WrittenFloat``.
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
