"""A program written against ab0cb6a: handled exceptions, times with zones, and chunks of tuples.

``begin`` leaves work of each kind half done. ``check_results`` looks at it after an upgrade.
"""

from datetime import datetime, timedelta
from zoneinfo import ZoneInfo

import backwave_django as backwave
from keeper.jobs import HOUR, IS_RECORDING

DAY = timedelta(days=1)
MIDNIGHT = datetime(2026, 3, 28, tzinfo=ZoneInfo("Europe/Berlin"))


class Declined(Exception):
    pass


def charge():
    if IS_RECORDING:
        raise Declined("no funds", 402)
    return "charged"


@backwave.job
def compensator():
    ctx = backwave.current()
    try:
        answer = ctx.remember("charge", charge)
    except Declined as error:
        answer = list(error.args)
    began = ctx.remember("began", lambda: MIDNIGHT if IS_RECORDING else None)
    ctx.snooze("night", DAY)
    return [answer, began]


@backwave.job(retry=backwave.Retry(initial=HOUR, maximum=HOUR))
def importer():
    found = []
    for chunk in backwave.current().chunks([(n, {"n": n}) for n in range(6)], size=2):
        with chunk as rows:
            found += [number for number, _ in rows]
        if IS_RECORDING:
            raise ConnectionError("try again")
    return found


def begin():
    return {"compensating": compensator.enqueue(), "importing": importer.enqueue()}


def check_results(outputs):
    assert outputs["compensating"] == [["no funds", 402], MIDNIGHT]
    assert outputs["importing"] == [2, 3, 4, 5]
