"""Drives the admin in a browser, to take screenshots and to count the clicks of common tasks."""

import shutil
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from django.test import Client
from pytest_django.live_server_helper import LiveServer

from tests.support.browser import Browser, launch_browser
from tests.tools.admin_tour import pages
from tests.tools.admin_tour.history import add_history
from tests.tools.admin_tour.incident import Incident

VIEWPORTS = {"light": (1280, "light"), "dark": (1280, "dark"), "phone": (390, "light")}
_APP = "#content .app-backwave caption a"
#: What to click from the admin's index, and what the last page says.
JOURNEYS = {
    "What is wrong?": ([_APP], "with SMTPServerDisconnected"),
    "Since when?": ([_APP], "was first seen"),
    "Why is this order's mail late?": (
        [".model-order th a", "#result_list tbody th a"],
        "Queue mail is paused",
    ),
    "What will run tonight?": ([".model-schedule th a"], "sales report"),
    "Requeue the 3,000": ([_APP, ".bw-alert button", ".submit-row input"], "Requeued"),
}


@contextmanager
def logged_in_browser(client: Client, home: Path) -> Iterator[tuple[Browser, str]]:
    """Yield a browser that is logged in, and the URL of a live server."""
    if not (shutil.which("chromium") and shutil.which("chromedriver")):
        raise SystemExit("Install chromium and chromium-driver first.")
    server = LiveServer("localhost")
    try:
        with launch_browser(home) as page:
            page.log_in(client.cookies, server.url)
            yield page, server.url
    finally:
        server.stop()


def click_count_table(page: Browser, site: str) -> Iterator[str]:
    """Yield a Markdown row for each of ``JOURNEYS``, with its clicks and its duration."""
    yield "| Question | Clicks | Seconds |\n| --- | ---: | ---: |"
    page.set_viewport(1280)
    for question, (targets, answer) in JOURNEYS.items():
        page.open(f"{site}/admin/")
        began = time.perf_counter()
        for target in targets:
            page.click_and_wait(target)
        assert answer in page.run("document.body.innerText"), question
        yield f"| {question} | {len(targets)} | {time.perf_counter() - began:.1f} |"


def save_screenshots(page: Browser, site: str, folder: Path, *, jobs: int) -> None:
    """Save screenshots of an empty project, a quiet day, an incident, and extreme values."""

    def save(scenario: str, urls: Mapping[str, str]) -> None:
        (folder / scenario).mkdir(parents=True, exist_ok=True)
        for name, url in urls.items():
            for viewport, (width, scheme) in VIEWPORTS.items():
                page.set_viewport(width, scheme=scheme)
                page.open(site + url)
                page.save_screenshot(
                    folder / scenario / f"{name.replace(' ', '-')}-{viewport}.png", tall=2_000
                )

    save("empty", pages.list_urls())
    add_history(jobs)
    save("quiet", {pages.DASHBOARD: pages.list_urls()[pages.DASHBOARD]})
    incident = Incident()
    save("incident", pages.list_urls() | pages.detail_urls() | pages.confirmation_urls())
    incident.add_extremes()
    save("extremes", pages.list_urls() | pages.detail_urls())
