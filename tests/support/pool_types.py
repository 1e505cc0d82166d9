"""Lets the environment choose the ``POOL_TYPE`` of a sample project."""

import os
from typing import Any

POOL_TYPE_VARIABLE = "TESTED_POOL_TYPE"


def apply_pool_type(backwave_settings: dict[str, Any]) -> None:
    """Give the tested pool type, if there is one, to each group that does not state its own."""
    if pool_type := os.environ.get(POOL_TYPE_VARIABLE):
        for group in backwave_settings["GROUPS"].values():
            group.setdefault("POOL_TYPE", pool_type)
