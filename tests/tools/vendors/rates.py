"""The situations in which a vendor counts calls or tokens."""

import secrets
import time
from collections.abc import Iterator
from http import HTTPStatus

from tests.support.recipes import Request
from tests.support.waiting import until
from tests.tools.vendors.figures import Figure, most_within
from tests.tools.vendors.site import Site, sleep

TOKENS_PER_MINUTE = 200_000
MAX_DELAY_SECONDS = 0.25
#: A job type for the baseline release, which knows no margin.
OLD_JOBS = """
import backwave_django as backwave
from vendor import client

@backwave.job(limit=backwave.Limit("carrier", 8, rate="5/second", strict=True))
def track(enqueued_at):
    client.call("track-on-old-worker")

@backwave.job(limit=backwave.Limit("vendor", 16))
def refund():
    client.call("refund")
"""


def measure_tokens(site: Site) -> Iterator[Figure]:
    """Make calls of 20 s that cost 500 to 4,000 tokens."""

    def answer(_request: Request) -> int:
        site.vendor.closing.wait(20)
        return HTTPStatus.NO_CONTENT

    site.vendor.answer = answer
    site.run("jobs.summarize.enqueue_many([(500 + n * 5 % 8 * 500,) for n in range(600)])")
    site.start_workers(2)
    began_at = until(lambda: site.requests_to("summarize"))[0].at
    sleep(201)
    calls = [(each.at, each.body["tokens"]) for each in site.requests_to("summarize")]
    used = sum(tokens for at, tokens in calls if 20 <= at - began_at < 200)
    yield Figure("Percent of the budget used", 100 * used / (3 * TOKENS_PER_MINUTE), least=90)
    yield Figure("Most tokens in a minute", most_within(60, calls), most=TOKENS_PER_MINUTE)


class Carrier:
    """Notes when each request arrives, which is up to ``max_delay`` after it has left."""

    def __init__(self, site: Site, *, seconds: float, max_delay: float = MAX_DELAY_SECONDS) -> None:
        self.arrivals: list[float] = []
        self._seconds = seconds
        self._max_delay = max_delay
        site.vendor.answer = self._answer

    def _answer(self, request: Request) -> int:
        if request.path not in {"/alert", "/all-clear"}:
            # The extremes bring a late request closest to the next ones.
            delay = secrets.choice([0, self._max_delay])
            sleep(max(0, request.body["sent_at"] + delay - time.perf_counter()))
            self.arrivals.append(max(request.at, request.body["sent_at"] + delay))
            sleep(self._seconds)
        return HTTPStatus.NO_CONTENT

    def measure_pace(self, seconds: float) -> float:
        """Wait for ``seconds``, and return the calls per second in that time."""
        before = len(self.arrivals)
        sleep(seconds)
        return (len(self.arrivals) - before) / seconds

    def check_rate(self) -> Figure:
        most = most_within(1, ((at, 1) for at in self.arrivals))
        return Figure(f"Most calls in a second, of {len(self.arrivals)}", most, most=5)


def measure_calls(site: Site, *, seconds: float) -> Iterator[Figure]:
    """Run jobs with two calls of ``seconds`` each, and then kill one of the two workers."""
    carrier = Carrier(site, seconds=seconds)
    site.run("jobs.ship.enqueue_many([()] * 1000)")
    site.start_workers(1)
    with site.project.worker():
        until(lambda: len(carrier.arrivals) >= 20)
        yield Figure("Calls per second", carrier.measure_pace(60), least=3.5)
    # The dead worker's jobs keep their slots until their leases expire, and then run again.
    sleep(75)
    yield carrier.check_rate()


def measure_start_beside_loop(site: Site) -> Iterator[Figure]:
    """Start jobs while another throttles in a loop, and would use the whole rate."""
    carrier = Carrier(site, seconds=0, max_delay=0)
    site.run("jobs.crawl.enqueue()")
    site.start_workers(2)
    until(lambda: len(carrier.arrivals) >= 10)
    yield _measure_longest_wait(site, "track")
    yield carrier.check_rate()


def measure_start_beside_token_loops(site: Site) -> Iterator[Figure]:
    """Start jobs while three others throttle in loops, and keep an average rate in debt."""
    site.run("jobs.translate.enqueue_many([()] * 3)")
    site.start_workers(2)
    until(lambda: len(site.vendor.requests) >= 10)
    yield _measure_longest_wait(site, "classify")


def _measure_longest_wait(site: Site, job: str) -> Figure:
    site.run(
        "for n in range(20):\n"
        "    time.sleep(1 + n / 13)\n"
        f"    jobs.{job}.enqueue(time.perf_counter()).wait(60)"
    )
    waits = [each.at - each.body["enqueued_at"] for each in site.requests_to(job)]
    return Figure(f"Longest wait of {len(waits)} new jobs, in seconds", max(waits), most=5)


def measure_old_worker_beside_loop(site: Site) -> Iterator[Figure]:
    """Run a worker of the baseline release beside a job that throttles."""
    old = site.add_baseline_project(OLD_JOBS)
    carrier = Carrier(site, seconds=0, max_delay=0)
    site.run("jobs.crawl.enqueue()")
    site.start_workers(1)
    until(lambda: carrier.arrivals)
    with old.worker():
        site.run("jobs.track.enqueue_many([(0,)] * 500)")
        sleep(40)
    old_calls = site.requests_to("track-on-old-worker")
    yield Figure("Calls of the old worker", len(old_calls), least=1)
    yield carrier.check_rate()


def measure_old_worker_in_hold(site: Site) -> Iterator[Figure]:
    """Give a worker of the baseline release a job whose key is held for an outage."""
    old = site.add_baseline_project(OLD_JOBS)
    site.vendor.answer = lambda _request: HTTPStatus.SERVICE_UNAVAILABLE
    site.vendor.headers["Retry-After"] = "30"
    with site.project.worker():
        site.run("job = jobs.capture.enqueue()\nwhile not job.history().attempts: time.sleep(0.1)")
    old.shell("from vendor import jobs; jobs.refund.enqueue()")
    with old.worker():
        refund = until(lambda: site.requests_to("refund"))[0]
    (capture,) = site.requests_to("capture")
    yield Figure("Seconds from a hold of 30 s to the next call", refund.at - capture.at, least=30)
