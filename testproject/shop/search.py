"""A pretended search service, which takes many documents in one request, and limits their rate."""

import json
from collections.abc import Mapping
from pathlib import Path

from django.conf import settings

MAX_DOCUMENTS = 50
_MAX_QUANTITY = 999
#: The service answers one request in so many with HTTP 429.
_REFUSES_ONE_IN = 7


class TooManyRequests(Exception):
    """The service has refused a request, and asks for a pause of ``retry_after`` seconds."""

    retry_after = 0.2


def bulk_index(documents: Mapping[int, tuple[str, int]]) -> dict[int, str]:
    """Index each line's product and quantity. Return the reason for each line that is rejected."""
    if (len(read_requests()) + 1) % _REFUSES_ONE_IN == 0:
        _record_request(None)
        raise TooManyRequests("HTTP 429 from search.example.com")
    rejected = {
        line_id: f"the quantity {quantity} of {product!r} is out of range"
        for line_id, (product, quantity) in documents.items()
        if quantity > _MAX_QUANTITY
    }
    _record_request([line_id for line_id in documents if line_id not in rejected])
    return rejected


def read_requests() -> list[list[int] | None]:
    """Return the lines that each request has indexed, or ``None`` for one that was refused."""
    if not _log().exists():
        return []
    return [json.loads(line) for line in _log().read_text(encoding="utf-8").splitlines()]


def _record_request(line_ids: list[int] | None) -> None:
    with _log().open("a", encoding="utf-8") as log:
        log.write(f"{json.dumps(line_ids)}\n")


def _log() -> Path:
    return Path(settings.VAR_DIR, "search.log")
