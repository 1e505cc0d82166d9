from datetime import timedelta

import pytest

from backwave_django import operations
from backwave_django.models import Job
from tests.release.docs.pages import Guide

GUIDE = Guide("write/follow-a-job.md")

pytestmark = pytest.mark.usefixtures("harness", "products")


def test_answers_in_the_shell(project):
    project.run(GUIDE.block("def import_prices"))
    names = project.type_in(GUIDE.block("handle.wait", "pycon"))
    project.type_in(GUIDE.block("handle.explain", "pycon"), **names)


def test_each_type_keeps_its_jobs_for_its_own_period(project, harness):
    jobs = project.run(GUIDE.block("def count_view"))
    jobs.count_view.enqueue(1)
    bill = jobs.bill.enqueue(1)
    harness.run_until_idle()
    for age in (timedelta(hours=2), timedelta(days=3000)):
        operations.purge(now=harness.now + age)
        assert Job.objects.get().pk == bill.id
