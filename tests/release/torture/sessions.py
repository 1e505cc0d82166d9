"""Job functions leave state in their database sessions, which must not reach another attempt."""

import os
from importlib import import_module
from typing import Any

from django.db import connection

from tests.release.torture.journal import Journal

#: The state of this process's first session, before any job could change it.
_baseline: dict[str, Any] = {}


def check_and_dirty_session(number: int) -> None:
    """Check that the session is clean, then leave one of the known kinds of state in it."""
    vendor_module = import_module(f"tests.support.pumps.dirty_{connection.vendor}")
    state = vendor_module.snapshot_session()
    if connection.vendor == "postgresql":
        del state["locks"]  # those of all sessions
        # The first sessions get their keepalives in another way than those that are kept.
        state["settings"] = [row for row in state["settings"] if not row[0].startswith("tcp_")]
    first = _baseline.setdefault("session", state)
    if state != first:
        detail = f"{_parts_not_in(first, state)} instead of {_parts_not_in(state, first)}"
        Journal.current().write("watch.broke", id="session-is-clean", detail=detail)
    spared = vendor_module.KEPT_WITHOUT_RESET if _are_sessions_kept_without_reset() else ()
    methods = [name for name in vendor_module.STATE_LEAKS if name not in spared]
    method = methods[number % len(methods)]
    Journal.current().write("session.dirtied", way=method)
    vendor_module.STATE_LEAKS[method]()


def _parts_not_in(other: dict[str, Any], state: dict[str, Any]) -> dict[str, Any]:
    """Return what only ``state`` has. Of the hundreds of settings, that is few."""
    parts = {name: value for name, value in state.items() if value != other[name]}
    if "settings" in parts:
        parts["settings"] = [row for row in state["settings"] if row not in other["settings"]]
    return parts


def _are_sessions_kept_without_reset() -> bool:
    if connection.vendor == "mysql":
        return os.environ.get("TORTURE_CONNECTIONS") == "persistent"
    return os.environ.get("TORTURE_POOLER") == "transaction"
