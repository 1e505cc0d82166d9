"""The ``share`` option, for fair scheduling within a queue.

It groups a queue's jobs, for example by tenant, so that the groups take turns.
"""

from collections.abc import Callable, Mapping
from typing import Any
from uuid import UUID

from backwave_django.core.bounds import MAX_SHARE_CHARS
from backwave_django.jobs.runtime.parameters import JobParameters
from backwave_django.jobs.validators import check_key, key_value_to_string

#: A parameter whose value is the share, or a function that returns it.
type Share = str | Callable[..., str | int | UUID | None]


def compute_share(
    share: Share, parameters: JobParameters, args: tuple[Any, ...], kwargs: Mapping[str, Any]
) -> str:
    """Return the share of a job with these arguments, or ``""`` if it has none.

    Raises ``InvalidOption``.
    """
    value = parameters.evaluate_key_source(share, args, kwargs)
    name = key_value_to_string("share", value, hint="must be a string, an integer, a UUID or None")
    return check_key("share", name, max_chars=MAX_SHARE_CHARS) if name else ""
