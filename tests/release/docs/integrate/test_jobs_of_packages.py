"""The examples of the guide to jobs in reusable packages."""

import pytest
from django.core.exceptions import ObjectDoesNotExist

import backwave_django as backwave
from backwave_django.models import Job
from backwave_django.testing import Harness
from tests.release.docs.pages import Guide

GUIDE = Guide("../reference/settings.md")


@pytest.mark.parametrize("name", ["modelsearch.tasks.insert", "wagtail.tasks.update_index_task"])
def test_index_tasks_share_a_limit_and_give_up_on_a_deleted_row(project, settings, db, name):
    def index() -> None:
        raise ObjectDoesNotExist

    settings.BACKWAVE = project.run(GUIDE.block("JOB_OPTIONS")).BACKWAVE
    with Harness(raises=False) as harness:
        handle = backwave.job(name)(index).enqueue()
        harness.run_until_idle()
    assert handle.refresh().state == "dead_lettered"
    assert "wagtail-index" in Job.objects.get().limit_key
