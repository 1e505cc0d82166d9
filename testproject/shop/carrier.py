"""A pretended carrier, which allows 5 calls per second. Each call is safe to repeat."""

from testproject.shop.outages import is_down


class CarrierDown(Exception):
    """The carrier has an outage, and refuses all calls."""


def buy_label(reference: str) -> str:
    """Return the label of the parcel with this reference."""
    _refuse_if_down()
    return f"LABEL-{reference}"


def book_pickup(label: str) -> str:
    """Have a parcel collected, and return its tracking number."""
    _refuse_if_down()
    return label.replace("LABEL", "TRACK")


def _refuse_if_down() -> None:
    if is_down("carrier"):
        raise CarrierDown("HTTP 503 from carrier.example.com")
