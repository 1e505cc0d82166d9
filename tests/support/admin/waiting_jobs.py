"""A job that waits, for the pages that show its steps."""

from datetime import timedelta

import backwave_django as backwave


@backwave.job("steps.part")
def part():
    return None


def order():
    ctx = backwave.current()
    ctx.remember("reserve", lambda: "shelf 7")
    ctx.snooze("pause", 0)
    ctx.gather("checks", [part.s()])
    return ctx.wait_for("<b>approval", timeout=timedelta(days=3))
