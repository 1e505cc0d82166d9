"""Takes the shop's pretended vendors down, for all of the shop's processes."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from django.conf import settings


@contextmanager
def outage(vendor: str) -> Iterator[None]:
    """Keep ``vendor`` down while the block runs."""
    _marker(vendor).touch()
    try:
        yield
    finally:
        _marker(vendor).unlink()


def is_down(vendor: str) -> bool:
    """Return whether ``vendor`` has an outage."""
    return _marker(vendor).exists()


def _marker(vendor: str) -> Path:
    return Path(settings.VAR_DIR, f"{vendor}-is-down")
