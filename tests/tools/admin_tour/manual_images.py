"""Takes the screenshots that the manual and the README show."""

from datetime import timedelta
from pathlib import Path
from tempfile import TemporaryDirectory

from django.utils import timezone

import backwave_django as backwave
from backwave_django.models import Pump, Workflow
from backwave_django.testing import Harness
from tests.support.browser import Browser
from tests.tools.admin_tour import pages
from tests.tools.admin_tour.history import add_history
from tests.tools.admin_tour.incident import TYPES, Incident

#: Each image's page, the page's query string, and the image's height.
IMAGES = {
    "first-page": (pages.DASHBOARD, "", 1135),
    "order": ("order", "", 1200),
    "jobs": ("jobs", "?state=dead_lettered", 850),
    "running-job": ("running job", "", 900),
    "admin-job": ("dead job", "", 1080),
    "workflow": ("workflow", "", 1000),
    "failures": ("failures", "", 1150),
    "admin-queues": ("queues", "", 670),
    "charts": ("queue", "?span=24h", 760),
    "job-types": ("job types", "?span=24h", 760),
    "admin-schedules": ("schedules", "", 700),
    "steps": ("sleeping job", "", 910),
}
DARK_IMAGES = {"admin-job"}
PHONE_PAGES = (pages.DASHBOARD, "failures", "dead job")


def save_images(page: Browser, site: str, folder: Path, *, jobs: int) -> None:
    """Simulate an incident, and save the images of its pages in ``folder``."""
    add_history(jobs)
    sleeping_job_url = _add_sleeping_job()
    Incident()
    Pump.objects.update(wire_names=dict.fromkeys([*TYPES, "shop.fulfil"], 1))
    urls = pages.list_urls() | pages.detail_urls()
    urls["sleeping job"] = sleeping_job_url
    urls["workflow"] = pages.url("workflow_change", Workflow.objects.latest("created_at").pk)
    for name, (title, query, height) in IMAGES.items():
        page.set_viewport(1366, scheme="dark" if name in DARK_IMAGES else "light")
        page.open(site + urls[title] + query)
        page.save_screenshot(folder / f"{name}.png", tall=height)
    _save_phones(page, [site + urls[title] for title in PHONE_PAGES], folder / "admin-phones.png")


def _save_phones(page: Browser, urls: list[str], target: Path) -> None:
    """Save one image that shows these pages side by side, each at the width of a phone."""
    width, height, gap = 390, 800, 20
    with TemporaryDirectory() as name:
        folder = Path(name)
        page.set_viewport(width)
        for number, url in enumerate(urls):
            page.open(url)
            page.save_screenshot(folder / f"{number}.png", tall=height)
        images = "".join(f'<img src="{number}.png">' for number in range(len(urls)))
        style = f"margin: 0; display: flex; align-items: start; gap: {gap}px; background: #888"
        (folder / "phones.html").write_text(f'<body style="{style}">{images}</body>')
        page.set_viewport(len(urls) * (width + gap) - gap)
        page.open((folder / "phones.html").as_uri())
        page.save_screenshot(target, tall=height)


def _add_sleeping_job() -> str:
    """Run a job like that of ``wait.md`` until it sleeps, and return the URL of its page."""

    @backwave.job("shop.pack")
    def pack(item: str) -> str:
        return f"parcel with {item}"

    @backwave.job("shop.fulfil")
    def fulfil(items: list[str], ctx: backwave.JobContext = backwave.context()) -> None:
        ctx.remember("ask", lambda: None)
        ctx.wait_for("approval", timeout=timedelta(days=3))
        ctx.gather("pack", (pack.s(item) for item in items))
        ctx.remember("confirm", lambda: None)
        ctx.snooze("delivery", timedelta(days=14))

    with Harness(now=timezone.now() - timedelta(days=3), schedules=False) as harness:
        order = fulfil.enqueue(["tea", "cups"])
        harness.advance(days=1)
        order.send("approval", {"by": "sales"})
        harness.advance(minutes=1)
    return pages.url("job_change", order.id)
