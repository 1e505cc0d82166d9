"""Pages and commands work with the job types of all collected tests, which other tests never see.

There are hundreds of them, and together they have nearly every option.
"""

import json

import pytest

from backwave_django.models import Job
from tests.admin.conftest import checked_html
from tests.release.test_every_state import everything, report
from tests.support.management.commands import run
from tests.tools.admin_tour.pages import list_urls, url

pytestmark = [pytest.mark.all_declarations, pytest.mark.django_db]


def test_lists_open_and_commands_answer(admin_client):
    everything()
    job = Job.objects.earliest("pk")
    for address in (*list_urls().values(), url("job_change", job.pk)):
        checked_html(admin_client.get(address, follow=True))
    counts = json.loads(report("backwave_status", "--format=json"))["jobs"]
    assert sum(count["number"] for count in counts.values()) == Job.objects.count()
    assert run("backwave_metrics").endswith("# EOF\n")
    assert report("backwave_doctor")
    assert report("backwave_preflight")
