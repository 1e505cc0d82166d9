from django.utils import translation
from django.utils.module_loading import import_string

import backwave_django as backwave
from tests.release.docs.pages import Guide

GUIDE = Guide("integrate/carry-context.md")


def test_job_speaks_the_language_of_its_request(project, settings, harness, admin_client):
    settings.BACKWAVE = project.run(GUIDE.block("get_language")).BACKWAVE
    jobs = project.run(GUIDE.block("def say_yes"))
    with translation.override("de"):
        handle = jobs.say_yes.enqueue()
    harness.run_until_idle()
    assert handle.refresh().output == "Ja"
    assert (
        "backwave.carry.language"
        in admin_client.get(f"/admin/backwave/job/{handle.id}/change/").text
    )


def test_job_knows_the_id_of_its_request(project, settings, harness):
    request_id = project.run(GUIDE.block("ContextVar"))
    project.run(GUIDE.block("get_language"))
    settings.BACKWAVE = project.run(GUIDE.block("shop.request_id.applied")).BACKWAVE
    read = backwave.job("orders.read")(request_id.current)
    with request_id.applied("request 881"):
        inside = read.enqueue()
    outside = read.enqueue()
    harness.run_until_idle()
    assert (inside.refresh().output, outside.refresh().output) == ("request 881", None)


def test_entry_for_tenants_names_two_functions(project):
    """The project of test_tenants.py takes its settings from this block."""
    paths = project.run(GUIDE.block("current_schema")).BACKWAVE["CARRY"]["tenant"]
    assert [import_string(path).__name__ for path in paths] == ["current_schema", "in_schema"]
