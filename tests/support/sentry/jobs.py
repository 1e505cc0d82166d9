"""Jobs whose failures go to Sentry."""

from datetime import timedelta

import sentry_sdk

import backwave_django as backwave
from backwave_django.core.groups import PumpStopConditions
from tests.support.pumps.running import RunningNode

TWICE = backwave.Retry(max_attempts=2, initial=timedelta(0))
ONCE = backwave.Retry(max_attempts=1)
#: Reversed, because events quote the source code around each frame.
TOKEN = "2retnuh"[::-1]


@backwave.job("sentry.charge", retry=TWICE)
def charge(order: int) -> None:
    sentry_sdk.set_tag(f"order-{order}", "seen")
    sentry_sdk.add_breadcrumb(message=f"charging order {order}")
    raise ConnectionError("the bank does not answer")


@backwave.job("sentry.acharge", retry=TWICE)
async def acharge(order: int) -> None:
    charge(order)


def configure(settings, **options):
    settings.BACKWAVE = {**settings.BACKWAVE, "SENTRY": options}


def run_jobs(**group):
    with RunningNode(stop=PumpStopConditions(when_idle=True), **group) as running:
        assert running.join() == 0
