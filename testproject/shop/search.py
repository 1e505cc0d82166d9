"""A pretended search service, which takes many documents in one request. That is safe to repeat."""

from collections.abc import Mapping

_MAX_QUANTITY = 999


def bulk_index(documents: Mapping[int, tuple[str, int]]) -> dict[int, str]:
    """Index each line's product and quantity. Return the reason for each line that is rejected."""
    return {
        line_id: f"the quantity {quantity} of {product!r} is out of range"
        for line_id, (product, quantity) in documents.items()
        if quantity > _MAX_QUANTITY
    }
