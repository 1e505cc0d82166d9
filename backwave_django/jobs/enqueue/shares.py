"""The option ``share``, which groups a queue's jobs, such as by tenant, so that they take turns."""

import inspect
from collections.abc import Callable, Mapping
from typing import Any, TypeAlias
from uuid import UUID

from backwave_django.core.bounds import MAX_SHARE_CHARS
from backwave_django.core.errors import InvalidOption
from backwave_django.jobs.runtime.parameters import Parameters
from backwave_django.jobs.validators import as_name, check_key

#: A parameter whose value is the share, or a function that returns it.
Share: TypeAlias = "str | Callable[..., str | int | UUID | None]"

_WITHOUT_NAMES = (inspect.Parameter.VAR_POSITIONAL, inspect.Parameter.VAR_KEYWORD)


def check_share(share: object, parameters: Parameters) -> None:
    """Raise ``InvalidOption`` unless ``share`` is a function or names one of ``parameters``."""
    if callable(share):
        return
    listed = parameters.signature.parameters.values()
    names = [parameter.name for parameter in listed if parameter.kind not in _WITHOUT_NAMES]
    if share not in names:
        known = f" ({', '.join(names)})" if names else ""
        hint = f"must be the name of a parameter{known} or a function of the arguments"
        raise InvalidOption("share", share, hint)


def share_of(
    share: Share, parameters: Parameters, args: tuple[Any, ...], kwargs: Mapping[str, Any]
) -> str:
    """Return the share of a job with these arguments, or ``""``. Raises ``InvalidOption``."""
    if isinstance(share, str):
        value = parameters.values(args, kwargs).get(share)
    else:
        call = parameters.for_function(share, args, kwargs)
        value = share(*call.args, **call.kwargs)
    name = as_name("share", value, hint="must be a text, a whole number, a UUID or None")
    return check_key("share", name, cap=MAX_SHARE_CHARS) if name else ""
