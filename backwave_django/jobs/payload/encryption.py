"""Encrypts and decrypts secret arguments.

The first of ``SECRET_KEYS`` encrypts, and any of them can decrypt.
"""

from functools import lru_cache
from json import JSONDecoder
from typing import Any

lazy from cryptography.fernet import InvalidToken, MultiFernet

from backwave_django.conf import get_config
from backwave_django.core.bounds import MAX_PAYLOAD_BYTES
from backwave_django.core.errors import ConfigurationError
from backwave_django.jobs.payload.codec import decode, encode
from backwave_django.jobs.payload.extended_types import Secret


class NoDecryptionKey(Exception):
    """None of this process's ``SECRET_KEYS`` decrypts a value."""


def get_cipher() -> MultiFernet:
    """Return the cipher for ``SECRET_KEYS``.

    Raises ``ConfigurationError`` if there are no keys.
    """
    return _build_cipher(get_config().secret_keys)


@lru_cache(maxsize=1)
def _build_cipher(keys: tuple[bytes, ...]) -> MultiFernet:
    if not keys:
        raise ConfigurationError(
            'Secret arguments need BACKWAVE["SECRET_KEYS"].',
            "Set a list with one key from cryptography.fernet.Fernet.generate_key().",
        )
    try:
        from cryptography.fernet import Fernet, MultiFernet  # noqa: PLC0415
    except ImportError as error:
        raise ConfigurationError(
            "Secret arguments need the cryptography package.",
            "Run: pip install 'backwave-django[secrets]'",
        ) from error
    return MultiFernet(map(Fernet, keys))


def encrypt(value: object, *, where: str, limit: int = MAX_PAYLOAD_BYTES) -> Secret:
    """Encode and encrypt ``value``.

    Raises the same errors as ``encode`` and ``get_cipher``.
    """
    if isinstance(value, Secret):  # an argument of another job
        return value
    return Secret(get_cipher().encrypt(encode(value, where=where, limit=limit).encode()).decode())


def decrypt(value: Any, *, tagged_decoder: JSONDecoder | None = None) -> Any:
    """Return a ``Secret`` decrypted, and any other value unchanged. Raises ``NoDecryptionKey``."""
    if not isinstance(value, Secret):
        return value
    try:
        fernet = get_cipher()
    except ConfigurationError as error:
        raise NoDecryptionKey(str(error)) from None
    try:
        return decode(fernet.decrypt(value.token.encode()).decode(), tagged_decoder=tagged_decoder)
    except InvalidToken:
        raise NoDecryptionKey(
            'no key in BACKWAVE["SECRET_KEYS"] decrypts its secret arguments'
        ) from None
