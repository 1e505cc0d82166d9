"""Measures the guides' recipes for webhooks and tokens, with real workers on a private PostgreSQL.

The two webhook workers run at the same time, each on its own database, so that other load on the
machine slows both alike. This takes about three minutes, and exits with 1 if a figure
misses its target.
"""

import argparse
import sys
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import chain, pairwise
from pathlib import Path
from tempfile import TemporaryDirectory

from testproject.devpostgres import PrivatePostgres
from tests.support.recipes import RecipeProject, Request, Server
from tests.support.waiting import until

TARGET = 0.8
SITES = ("alone", "mixed")
HEALTHY_ENDPOINTS, EVENTS, WEBHOOK_SECONDS = 890, 8, 45
#: As in the guide to limits.
TOKENS_PER_SECOND, MAX_OVERSHOOT = 100_000 / 60, 100_000 + 8 * 2_000
BURST_SECONDS, STEADY_SECONDS = 8, 25

PUBLISH = """
from django.db import connection, transaction
from webhooks.jobs import Endpoint, deliver
with transaction.atomic():
    for n in range(1000):
        kind = "dead" if n % 10 == 0 else "hangs" if n % 100 == 5 else "healthy"
        if {with_broken} or kind == "healthy":
            Endpoint.objects.create(customer_id=n // 10, url=f"{url}/{{kind}}/{{n}}")
    endpoints = list(Endpoint.objects.order_by("pk").values_list("customer_id", "pk"))
events = [dict(id=str(n), n=n) for n in range({events})]
deliver.enqueue_many([(*each, event) for event in events for each in endpoints])
connection.cursor().execute("ANALYZE")
"""


def measure_paces(projects: list[RecipeProject], server: Server) -> list[float]:
    """Return how many webhooks per second each site's healthy endpoints get. Check the order."""
    delivered: dict[str, list[Request]] = {site: [] for site in SITES}

    def answer(request: Request) -> int:
        _, site, kind, _ = request.path.split("/")
        if kind == "healthy":
            delivered[site].append(request)
            return 204
        if kind == "hangs":
            server.closing.wait()
        return 503

    def is_over() -> bool:
        return (
            time.perf_counter() > end
            or max(map(len, delivered.values())) >= HEALTHY_ENDPOINTS * EVENTS
        )

    server.answer = answer
    with ExitStack() as workers:
        for project in projects:
            workers.enter_context(project.worker("webhooks"))
        until(lambda: all(delivered.values()))
        end = time.perf_counter() + WEBHOOK_SECONDS
        until(is_over)
        end = time.perf_counter()
    by_endpoint = defaultdict(list)
    for request in chain(*delivered.values()):
        by_endpoint[request.path].append(request.body["n"])
    assert len(by_endpoint) == len(SITES) * HEALTHY_ENDPOINTS, "an endpoint got nothing"
    assert all(events == list(range(len(events))) for events in by_endpoint.values()), "wrong order"
    return [len(requests) / (end - requests[0].at) for requests in delivered.values()]


def measure_tokens(project: RecipeProject, server: Server) -> tuple[float, float]:
    """Return the used part of the budget after the first burst, and the largest overshoot."""

    def answer(_request: Request) -> int:
        server.closing.wait(0.3)
        return 204

    project.shell(
        "from support.jobs import summarize\n"
        "summarize.enqueue_many([('x' * (500 + n % 4 * 500),) for n in range(400)])"
    )
    server.answer, server.requests = answer, []
    with ExitStack() as workers:
        for _ in range(4):
            workers.enter_context(project.worker())
        calls = until(lambda: server.requests)
        steady_from = calls[0].at + BURST_SECONDS
        # Jobs start in waves, so whole waves are measured: from one end of a pause to another.
        until(
            lambda: (
                len(waves := find_waves(calls, steady_from)) > 1
                and waves[-1] - waves[0] >= STEADY_SECONDS
            ),
            seconds=90,
        )
    first, *_, last = find_waves(calls, steady_from)
    used = sum(call.body for call in calls if first <= call.at < last)
    overshoot = max(
        sum(call.body for call in calls[start : end + 1])
        - (calls[end].at - calls[start].at) * TOKENS_PER_SECOND
        for end in range(len(calls))
        for start in range(end + 1)
    )
    return used / ((last - first) * TOKENS_PER_SECOND), overshoot


def find_waves(calls: list[Request], since: float) -> list[float]:
    """Return the times of the calls that follow a pause."""
    return [call.at for before, call in pairwise(calls) if call.at > max(since, before.at + 0.5)]


def main() -> None:
    argparse.ArgumentParser("python -m tests.tools.recipes", description=__doc__).parse_args()

    def create_project(site: str) -> RecipeProject:
        Path(folder, site).mkdir()
        project = RecipeProject(Path(folder, site), database_url=urls[site], server=server)
        project.shell(
            PUBLISH.format(with_broken=site == "mixed", url=f"{server.url}/{site}", events=EVENTS)
        )
        return project

    with PrivatePostgres() as postgres, TemporaryDirectory() as folder, Server() as server:
        urls = {site: postgres.create_database(site) for site in SITES}
        with ThreadPoolExecutor() as pool:
            projects = list(pool.map(create_project, SITES))
        alone, mixed = measure_paces(projects, server)
        ratio = mixed / alone
        say(f"Webhooks per second to healthy endpoints, all in order: {alone:.0f}")
        say(f"The same beside 100 dead and 10 hanging endpoints: {mixed:.0f}")
        say(f"Ratio of the paces: {ratio:.2f} (target: {TARGET} or more)")
        used, overshoot = measure_tokens(projects[0], server)
    say(f"Four workers used {used:.0%} of the token budget (target: {TARGET:.0%} or more)")
    say(f"Largest overshoot: {overshoot:,.0f} tokens (documented: {MAX_OVERSHOOT:,})")
    sys.exit(min(ratio, used) < TARGET or overshoot > MAX_OVERSHOOT)


def say(line: str) -> None:
    print(line, flush=True)  # noqa: T201


if __name__ == "__main__":
    main()
