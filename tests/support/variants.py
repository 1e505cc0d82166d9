"""Chooses where the variants of a slow test run."""

from collections.abc import Iterable

import pytest

#: The values of Celery's "pool" option.
CELERY_POOLS = [
    "threads",
    pytest.param("prefork", marks=pytest.mark.not_on_pool("uses Celery's prefork pool")),
]


def long_except(values: Iterable[object], *usual: object) -> list[object]:
    """Return the values for one parameter. Those that are not ``usual`` are marked long."""
    values, long = list(values), pytest.mark.long
    assert all(each in values for each in usual), f"{usual} are not all among {values}"
    return [each if each in usual else pytest.param(each, marks=long) for each in values]
