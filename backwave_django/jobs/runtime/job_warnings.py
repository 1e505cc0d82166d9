"""Warnings about what a running job does, which name that job."""

from __future__ import annotations

from backwave_django.logs import SafeLogger, running_context

logger = SafeLogger("backwave.job")


def warn(text: str, *values: object) -> None:
    """Log ``text % values`` after the ID and wire name of the running job."""
    ctx = running_context.get()
    job = (ctx.job_id, ctx.wire_name) if ctx else ("?", "?")
    line = f"job %s (%s): {text}"
    logger.warning(line, *job, *values)
