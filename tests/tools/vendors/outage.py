"""An outage of 60 holds, as many as in an hour.

All holds but the last are shortened from 60 s. Nothing in Backwave is scaled, so the outage still
lasts over ten minutes for the alert, and the all-clear takes 15 minutes more.
"""

import time
from collections.abc import Iterator
from contextlib import suppress
from http import HTTPStatus
from math import inf

from backwave_django.core.incidents import QUIET_PERIOD
from tests.support.recipes import Request
from tests.support.waiting import until
from tests.tools.vendors.figures import Figure
from tests.tools.vendors.site import Site, sleep

SLOTS = 16
HOLDS, SHORT_HOLD_SECONDS, HOLD_SECONDS = 60, 11, 60
CALL_SECONDS, REFUSAL_SECONDS = 2, 0.2


class FailingVendor:
    """Is down for ``HOLDS`` rounds of calls. It recovers just after the last, the worst moment."""

    def __init__(self, site: Site) -> None:
        self._server = site.vendor
        self._server.answer = self._answer
        self.is_failing = False
        self.refusals: list[float] = []
        self.recovered_at = inf
        self._rounds = 0

    def _answer(self, request: Request) -> int:
        if request.path != "/capture":
            return HTTPStatus.NO_CONTENT
        if not self.is_failing or request.at > self.recovered_at:
            sleep(CALL_SECONDS)
            return HTTPStatus.NO_CONTENT
        is_new_round = not self.refusals or request.at > self.refusals[-1] + SHORT_HOLD_SECONDS / 2
        self.refusals.append(request.at)
        self._rounds += is_new_round
        is_last = self._rounds == HOLDS
        if is_new_round and is_last:
            self.recovered_at = request.at + 1
        self._server.headers["Retry-After"] = str(HOLD_SECONDS if is_last else SHORT_HOLD_SECONDS)
        sleep(REFUSAL_SECONDS)
        return HTTPStatus.SERVICE_UNAVAILABLE


def measure_outage(site: Site) -> Iterator[Figure]:
    vendor = FailingVendor(site)
    site.run("jobs.capture.enqueue_many([()] * 1000)")
    site.start_workers(2)
    until(lambda: len(site.vendor.requests) >= 4 * SLOTS)
    vendor.is_failing = True
    sleep((HOLDS - 1) * SHORT_HOLD_SECONDS)
    while (full_speed_at := find_full_speed(site, since=vendor.recovered_at)) is None:
        assert time.perf_counter() < vendor.refusals[-1] + 5 * HOLD_SECONDS, "the jobs are stuck"
        sleep(1)
    yield Figure("Calls in the outage", len(vendor.refusals), most=80)
    yield Figure("Seconds until full speed", full_speed_at - vendor.recovered_at, most=125)
    if site.requests_to("alert"):
        with suppress(AssertionError):  # A missing all-clear is reported below.
            until(lambda: site.requests_to("all-clear"), seconds=QUIET_PERIOD.seconds + 180)
    yield Figure("Notifications", len(site.requests_to("alert")), least=1, most=1)
    yield Figure("All-clears", len(site.requests_to("all-clear")), least=1, most=1)


def find_full_speed(site: Site, *, since: float) -> float | None:
    """Return when all slots were first calling at once."""
    times = sorted(each.at for each in site.requests_to("capture") if each.at > since)
    spans = zip(times, times[SLOTS - 1 :], strict=False)
    return next((last for first, last in spans if last - first < CALL_SECONDS), None)
