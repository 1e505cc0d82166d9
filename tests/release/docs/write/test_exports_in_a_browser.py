"""The guide's export in a new project without the admin, with real processes and a browser."""

import os
import signal
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.release.docs.pages import Guide
from tests.support.browser import launch_browser
from tests.support.shell import run, write
from tests.support.waiting import PATIENCE_SECONDS, until
from tests.support.web_servers import answers, free_port

GUIDE = Guide("write/exports.md")
ENVIRON = {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
SETTINGS = """# shop/settings.py: add
INSTALLED_APPS.remove("django.contrib.admin")
INSTALLED_APPS += ["backwave_django", "catalog"]
MIDDLEWARE += ["shop.urls.strict_policy"]
DATABASES["default"]["OPTIONS"] = {
    "transaction_mode": "IMMEDIATE", "timeout": 60, "init_command": "PRAGMA journal_mode=WAL"
}
EXPORT_ROOT = BASE_DIR / "exports"
BACKWAVE = {"GROUPS": {"default": {"SHUTDOWN_TIMEOUT": 3}}}
"""
URLS = """# shop/urls.py
from django.contrib.auth import login, models
from django.shortcuts import render
from django.urls import include, path

def strict_policy(get_response):
    def respond(request):
        response = get_response(request)
        response["Content-Security-Policy"] = "default-src 'self'"
        return response
    return respond

def home(request):
    login(request, models.User.objects.get_or_create(username="ada")[0])
    return render(request, "catalog/home.html")

urlpatterns = [path("", home), path("", include("catalog.urls"))]
"""
#: While the file ``hold`` exists, an export of 4,000 products stays at 50 %.
MODELS = """# catalog/models.py
from pathlib import Path
from django.db import models
import backwave_django as backwave

class Product(models.Model):
    sku = models.TextField()
    name = models.TextField()

def hold(instance, **kwargs):
    while instance.pk == 2600 and Path("hold").exists():
        backwave.current().wait(0.05)

models.signals.post_init.connect(hold, Product)
"""
FORM = '<form method="post" action="exports/">{% csrf_token %}<button>Export</button></form>'

pytestmark = pytest.mark.long


def manage(place, command):
    run(f"python manage.py {command}", place=place, environ=ENVIRON)


@contextmanager
def running(place, *command):
    with subprocess.Popen([sys.executable, "manage.py", *command], cwd=place, env=ENVIRON) as child:
        try:
            yield child
        finally:
            child.kill()


@pytest.fixture
def site(tmp_path):
    run("python -m django startproject shop .", place=tmp_path, environ=ENVIRON)
    manage(tmp_path, "startapp catalog")
    for block in (SETTINGS, URLS, MODELS, *GUIDE.blocks("python")):
        write(block, tmp_path)
    templates = tmp_path / "catalog/templates/catalog"
    templates.mkdir(parents=True)
    (templates / "home.html").write_text(FORM, encoding="utf-8")
    page = GUIDE.text.partition("```html+django\n")[2].partition("```")[0]
    (templates / "export.html").write_text(f"<main>{page}</main>", encoding="utf-8")
    manage(tmp_path, "makemigrations")
    manage(tmp_path, "migrate")
    manage(tmp_path, "shell -c 'Product.objects.bulk_create(Product(sku=n) for n in range(4000))'")
    (tmp_path / "hold").touch()
    port = free_port()
    with running(tmp_path, "runserver", "--noreload", str(port)):
        until(lambda: answers(port))
        yield f"http://127.0.0.1:{port}/"


def read_status(browser):
    status = browser.run("fetch('status/').then((response) => response.json())")
    return status["state"], status["percent"]


@pytest.mark.parametrize("stop", ["SIGTERM", "SIGKILL"])
def test_export_outlasts_its_worker_and_explains_a_failure(site, tmp_path, stop):
    def see(words, name):
        browser.wait_for(f"document.body.innerText.includes({words!r})")
        assert browser.accessibility_violations("main") == []
        browser.save_screenshot(tmp_path / f"{name}.png", tall=50)

    with launch_browser(tmp_path) as browser:
        browser.open(site)
        post = "fetch('exports/', {method: 'POST', body: new FormData(document.forms[0])})"
        pages = browser.run(f"Promise.all([1, 2].map(async () => (await {post}).url))")
        browser.click_and_wait("button")
        assert pages == [browser.run("location.href")] * 2
        see("Waiting to start…", "waiting")
        with running(tmp_path, "runpumps") as worker:
            see("50% In progress…", "halfway")
            worker.send_signal(signal.Signals[stop])
            worker.wait(PATIENCE_SECONDS)

        assert read_status(browser) == ("running", 50)
        with running(tmp_path, "runpumps"):
            manage(
                tmp_path,
                "shell -c 'import time\nwhile not Job.objects.filter(run=2): time.sleep(0.1)'",
            )
            assert read_status(browser) == ("running", 50)
            see("50% In progress…", "resumed")
            (tmp_path / "hold").unlink()
            see("Download products.csv", "done")
            text = browser.run("fetch(document.links[0]).then((response) => response.text())")
            assert text.splitlines() == ["SKU,Name", *(f'"\'{n}",""' for n in range(4000))]

            manage(tmp_path, """shell -c 'Product.objects.create(name="<b>Teapot")'""")
            browser.open(site)
            browser.click_and_wait("button")
            see("Failed. <b>Teapot has no SKU.", "failed")
        assert browser.console_errors == []
    assert len(list((tmp_path / "exports").iterdir())) == 1
