"""The names that a generated program can use, wherever it runs."""

import asyncio
from datetime import timedelta

import backwave_django as backwave


class Declined(Exception):
    pass


def load_program(source, *, record, store, began, now, calls, in_thread, rows):
    """Return the function of a program. ``record`` takes each effect, and ``store`` each row."""

    def effect(name, value):
        record([name, value])
        if value == "decline":
            raise Declined(f"declined {name}")
        return name

    async def aeffect(name, value):
        await asyncio.sleep(0)
        return effect(name, value)

    def write(name, value):
        store(name)
        return effect(name, value)

    def write_rows(ctx, name):
        for chunk in ctx.chunks(rows(), 2, name=name):
            with chunk as chunk_rows:
                effect(name, chunk_rows)

    names = {
        "asyncio": asyncio,
        "WaitTimeout": backwave.WaitTimeout,
        "Declined": Declined,
        "at": lambda seconds: began + timedelta(seconds=seconds),
        "now": now,
        "calls": calls,
        "in_thread": in_thread,
        "rows": rows,
        "effect": effect,
        "aeffect": aeffect,
        "write": write,
        "write_rows": write_rows,
    }
    exec(source, names)  # noqa: S102 - the test has written it
    return names["program"]


def rows_at(seconds):
    """Return a source of rows that grows with time."""
    return list(range(3 + (seconds > 0) + (seconds > 9000)))
