"""The progress bar of the guide moves in a real browser, while a real pump runs the job."""

import threading

import pytest
from django.http import HttpResponse
from django.urls import path

import backwave_django as backwave
from tests.support.browser import launch_browser
from tests.support.pumps.running import RunningNode
from tests.support.waiting import PATIENCE_SECONDS
from tests.system.docs.pages import Guide

GUIDE = Guide("write/follow-a-job.md")
SCRIPT = GUIDE.block("setInterval", "js")
guide = {"__name__": __name__}
exec(GUIDE.block("def import_progress"), guide)  # noqa: S102 - our own documentation
seen = threading.Event()


@backwave.job("docs.progress")
def work(ctx: backwave.JobContext = backwave.context()) -> None:
    ctx.progress(30, 80)
    seen.wait(PATIENCE_SECONDS)


def page(request, job_id):
    if backwave.JobHandle(job_id).state == "succeeded":
        return HttpResponse("Done")
    return HttpResponse(f'<progress data-url="progress"></progress><script>{SCRIPT}</script>')


def page_that_keeps_the_bar(request, job_id):
    """Count the loads, and show when the script has stopped its timer."""
    spy = "sessionStorage.loads = +(sessionStorage.loads || 0) + 1; const stop = clearInterval;"
    spy += "clearInterval = (t) => { stop(t); window.stopped = true; };"
    spy += "navigation.onnavigate = () => { window.leaving = true; };"
    return HttpResponse(f'<progress data-url="progress"></progress><script>{spy}{SCRIPT}</script>')


urlpatterns = [
    path("<uuid:job_id>/kept", page_that_keeps_the_bar),
    path("<uuid:job_id>/", page),
    path("<uuid:job_id>/progress", guide["import_progress"]),
]


@pytest.mark.cost("long")
@pytest.mark.urls(__name__)
def test_bar_shows_the_progress_and_the_page_reloads_at_the_end(
    live_server, need_program, tmp_path, admin_client, admin_user
):
    with (
        launch_browser(need_program("chromium"), tmp_path) as opened,
        RunningNode(HEARTBEAT_INTERVAL=0.2),
    ):
        job = work.options(tags={"user": str(admin_user.pk)}).enqueue()
        opened.log_in(admin_client.cookies, live_server.url)
        url = f"{live_server.url}/{job.id}/"
        opened.open(url)
        opened.wait_for("document.querySelector('progress').position === 30 / 80")
        seen.set()
        opened.wait_for("document.body.innerText === 'Done'")
        opened.open(f"{url}kept")
        opened.wait_for("window.stopped && !window.leaving && sessionStorage.loads <= 2")
