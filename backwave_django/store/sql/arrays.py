"""Lists as the literals of PostgreSQL's arrays."""

from contextlib import suppress
from typing import Any
from uuid import UUID

from msgspec import json


def format_array_literal(items: list[Any]) -> str:
    """Return a list as the text of a PostgreSQL array.

    psycopg would call a dumper for each item, which took a quarter of the pump's own time.
    """
    with suppress(TypeError, UnicodeError):
        # Without an escape in it, only the brackets differ from JSON.
        if "\\" not in (text := json.encode(items).decode()):
            return "{" + text[1:-1] + "}"
    return "{" + ",".join(map(_format_array_item, items)) + "}"


def _format_array_item(item: object) -> str:
    if item is None:
        return "NULL"
    if type(item) is UUID:
        return item.hex
    return '"' + str(item).replace("\\", "\\\\").replace('"', '\\"') + '"'
