"""The arguments that pages mask and searches skip, because their names suggest a secret."""

import json
import re
from typing import Any, Final

from django.views.debug import SafeExceptionReporterFilter

from backwave_django.jobs.payload.codec import MESSAGE
from backwave_django.jobs.payload.extended_types import MASK

SECRET_NAMES: Final = (
    SafeExceptionReporterFilter.hidden_settings.pattern + "|COOKIE|CREDENTIAL|PRIVATE"
)
_SECRET: Final = re.compile(SECRET_NAMES, re.I)


def is_secret(name: object) -> bool:
    """Return whether a value under this name is likely to be a secret."""
    return isinstance(name, str) and _SECRET.search(name) is not None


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
    return "" if named == "{}" or is_secret(named) else named


def mask_secrets(value: object) -> object:
    """Return a copy of a value in which items with a secret-looking key are masked."""
    if isinstance(value, dict):
        return {key: MASK if is_secret(key) else mask_secrets(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [mask_secrets(item) for item in value]
    return value
