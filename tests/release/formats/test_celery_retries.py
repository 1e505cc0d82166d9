"""A retry that 1.8.1 has stored runs, and our workers take turns with the previous release's."""

import os

import pytest

from tests.release.formats.archives import PREVIOUS_RELEASE, unpack
from tests.support.celery.site import Site

pytestmark = pytest.mark.database("sqlite")

TASKS = """
from celery import signals

@signals.before_task_publish.connect
def stamp(headers, **_):
    headers["sent"] = headers["retries"]

@shared_task(name="fetch", bind=True, max_retries=4)
def fetch(self, page):
    request = self.request
    note(text=f"page {page}, retries {request.retries}, sent {request.headers['sent']}")
    turns_page = request.retries in {1, 3}
    raise self.retry(args=[page + turns_page], exc=TimeoutError(), countdown=0)
"""
SEND = """
from backwave_django.models import Job
from accounts.tasks import fetch
Job.objects.all().delete()
fetch.delay(0)
"""
REPORT = """
from backwave_django.models import Job
print(list(Job.objects.filter(wire_name="celery:fetch").values_list("state", "spent")))
"""


def test_old_and_new_workers_agree_on_the_arguments_and_the_count_of_retries(tmp_path):
    site = Site(tmp_path / "site")
    site.configure('BACKWAVE["GROUPS"]["default"]["POOL_SIZE"] = 1')
    with (site.place / "accounts/tasks.py").open("a") as file:
        file.write(TASKS)
    site.run("django", "migrate")
    site.run("django", "shell", "-c", SEND)
    new = site.environ["PYTHONPATH"]
    oldest, old = (
        os.pathsep.join([str(unpack(release)), new]) for release in ("1.8.1", PREVIOUS_RELEASE)
    )
    for path in (oldest, new, old, new, old):
        site.environ["PYTHONPATH"] = path
        site.run("django", "runpumps", "--max-jobs=1")
    assert (site.place / "notes").read_text().splitlines() == [
        "page 0, retries 0, sent 0",
        "page 0, retries 1, sent 0",  # 1.8.1 keeps new headers where only it reads them.
        "page 1, retries 2, sent 2",
        "page 1, retries 3, sent 3",
        "page 2, retries 4, sent 4",
    ]
    assert site.run("django", "shell", "-v0", "-c", REPORT) == "[('dead_lettered', 5)]"
