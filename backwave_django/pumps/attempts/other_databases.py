"""Notices writes that the transaction of a checkpoint or of an atomic job does not cover."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

from django.db import connections

from backwave_django.logs import warn_once


@contextmanager
def warning_of_other_writes(writer: str, *, wire_name: str, using: str) -> Iterator[None]:
    """Log a warning if the block writes to any database but ``using``."""

    def watch(execute: Callable[..., Any], sql: object, *rest: Any) -> Any:
        if str(sql)[:6].upper() in {"INSERT", "UPDATE", "DELETE"}:
            warn_once(
                "%s: %s wrote to the database %r, which its commit does not cover: "
                "an interruption repeats these writes, so make them safe to repeat",
                wire_name,
                writer,
                rest[-1]["connection"].alias,
            )
        return execute(sql, *rest)

    with ExitStack() as others:
        for alias in set(connections) - {using}:
            others.enter_context(connections[alias].execute_wrapper(watch))
        yield
