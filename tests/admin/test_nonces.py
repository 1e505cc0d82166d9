"""Pages work under a Content Security Policy that allows only tags with the nonce."""

import re

import pytest
from django.utils.csp import CSP
from pytest_django.live_server_helper import LiveServer

from tests.support.browser import launch_browser
from tests.support.factories import JobFactory, QueueFactory
from tests.tools.admin_tour.pages import url

pytestmark = [
    pytest.mark.slow,
]


@pytest.fixture(autouse=True)
def policy(settings):
    settings.SECURE_CSP = {"script-src": [CSP.NONCE], "style-src": [CSP.NONCE]}
    middleware = "django.middleware.csp.ContentSecurityPolicyMiddleware"
    settings.MIDDLEWARE = [middleware, *settings.MIDDLEWARE]
    engine, *others = settings.TEMPLATES
    processors = [
        *engine["OPTIONS"]["context_processors"],
        "django.template.context_processors.csp",
    ]
    options = engine["OPTIONS"] | {"context_processors": processors}
    settings.TEMPLATES = [engine | {"OPTIONS": options}, *others]


@pytest.mark.django_db
def test_each_script_and_style_sheet_has_the_nonce(admin_client):
    job, queue = JobFactory.create(), QueueFactory.create(name="mail")
    pages = [url("job_changelist"), url("job_change", job.pk), url("queue_pause", queue.pk)]
    for address in ("/admin/backwave/", *pages):
        response = admin_client.get(address)
        nonce = re.search("nonce-([^']+)", response["Content-Security-Policy"])[1]
        tags = re.findall(r'<script[^>]*>|<link[^>]*"stylesheet"[^>]*>', response.text)
        assert any("live.js" in tag for tag in tags)
        assert [tag for tag in tags if f'nonce="{nonce}"' not in tag] == []


@pytest.mark.django_db(transaction=True)
def test_live_updates_and_select_all_work(admin_client, tmp_path, request):
    # The shared server has loaded its middleware without the policy.
    live_server = LiveServer("localhost")
    request.addfinalizer(live_server.stop)
    JobFactory.create_batch(2)
    with launch_browser(tmp_path) as page:
        page.log_in(admin_client.cookies, live_server.url)
        page.open(live_server.url + url("job_changelist"))
        page.wait_for("document.querySelector('.bw-live') !== null")
        page.run("document.querySelector('thead [type=checkbox]').click()")
        assert page.run("document.querySelectorAll('tbody :checked').length") == 2
        assert page.console_errors == []
