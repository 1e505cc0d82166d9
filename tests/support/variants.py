"""Chooses where the variants of a slow test run."""

from collections.abc import Iterable

import pytest

#: The values of Celery's "pool" option.
CELERY_POOLS = [
    "threads",
    pytest.param("prefork", marks=pytest.mark.not_on_pool("uses Celery's prefork pool")),
]


def long_except(values: Iterable[object], *in_ci: object) -> list[object]:
    """Return the values for one parameter. Only the long tier runs those that are not ``in_ci``."""
    values, long = list(values), pytest.mark.cost("long")
    assert all(each in values for each in in_ci), f"{in_ci} are not all among {values}"
    return [each if each in in_ci else pytest.param(each, marks=long) for each in values]
