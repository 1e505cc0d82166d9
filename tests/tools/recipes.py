"""Measures the guide's recipe for webhooks, with real workers on a private PostgreSQL.

The two webhook workers run at the same time, each on its own database, so that other load on the
machine slows both alike. This takes about two minutes, and exits with 1 if the ratio
misses its target.
"""

import argparse
import sys
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import chain
from pathlib import Path
from tempfile import TemporaryDirectory

from testproject.devpostgres import PrivatePostgres
from tests.support.recipes import RecipeProject, Request, Server
from tests.support.waiting import until

TARGET = 0.8
SITES = ("alone", "mixed")
HEALTHY_ENDPOINTS, EVENTS, WEBHOOK_SECONDS = 890, 8, 45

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


def main() -> None:
    argparse.ArgumentParser("python -m tests.tools.recipes", description=__doc__).parse_args()

    def create_project(site: str) -> RecipeProject:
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
    sys.exit(ratio < TARGET)


def say(line: str) -> None:
    print(line, flush=True)  # noqa: T201


if __name__ == "__main__":
    main()
