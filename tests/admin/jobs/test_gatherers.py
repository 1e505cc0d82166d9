"""Requeuing parts, and the jobs that have died of them."""

from io import StringIO

import pytest
from django.core.management import call_command
from django.urls import reverse

import backwave_django as backwave
from backwave_django import monitor, operations
from backwave_django.models import Job
from backwave_django.testing import Harness
from tests.admin.conftest import checked_html, confirm_action, flash_messages

pytestmark = pytest.mark.django_db

broken = []


@backwave.job("gatherers.page", retry=backwave.Retry(max_attempts=1))
def page():
    return 1 / (0 if broken else 1)


@backwave.job("gatherers.export")
def export(pages, ctx=backwave.context()):
    return sum(part.output for part in ctx.gather("pages", [page.s()] * pages))


@backwave.job("gatherers.archive")
def archive(ctx=backwave.context()):
    return ctx.gather("exports", [export.s(2)])[0].output


@pytest.fixture
def harness():
    with Harness(raises=False) as opened:
        yield opened


def fail(harness, call):
    broken.append(True)
    handle = call.enqueue()
    harness.run_until_idle()
    broken.clear()
    assert handle.refresh().state == "dead_lettered"
    return handle


def command(*arguments):
    output = StringIO()
    call_command("backwave_requeue", "--error=ZeroDivisionError", *arguments, stdout=output)
    return output.getvalue()


def test_command_names_the_job_that_it_leaves_dead(harness):
    handle = fail(harness, export.s(2))
    for output in (command("--dry-run"), command()):
        assert f"1 job that died of these parts: gatherers.export {handle.id}" in output
        assert "--with-gatherers" in output
    harness.run_until_idle()
    assert handle.refresh().state == "dead_lettered"


def test_command_includes_gatherers_at_any_depth(harness):
    handle = fail(harness, archive.s())
    assert (
        command("--with-gatherers")
        == "Requeued 2 jobs.\nRequeued 2 jobs that died of these parts.\n"
    )
    harness.run_until_idle()
    assert handle.refresh().output == 2


def test_gatherer_is_requeued_only_with_its_last_failed_part(harness):
    handle = fail(harness, export.s(2))
    first, second = backwave.find_jobs(type="gatherers.page")
    assert first.requeue(with_gatherers=True, actor="ada").gatherers_left == (handle.id,)
    (answer,) = operations.requeue([second], with_gatherers=True, actor="ada")
    assert ([each.job_id for each in answer.gatherers], answer.gatherers_left) == ([handle.id], ())
    harness.run_until_idle()
    assert handle.refresh().output == 2


def test_gatherer_of_a_cancelled_workflow_stays_dead(harness):
    broken.append(True)
    flow = backwave.chain(export.s(1)).enqueue()
    harness.run_until_idle()
    broken.clear()
    flow.cancel(actor="ada")
    operations.requeue(backwave.find_jobs(type="gatherers.page"), with_gatherers=True, actor="bob")
    assert not Job.objects.exclude(state="dead_lettered").exists()


@pytest.mark.parametrize("includes", [False, True])
def test_confirmation_offers_the_gatherer(harness, admin_client, includes):
    handle = fail(harness, export.s(1))
    url = reverse("admin:backwave_job_requeue", args=[Job.objects.exclude(pk=handle.id).get().pk])
    assert f"gatherers.export {handle.id}" in checked_html(admin_client.get(url))
    response = confirm_action(admin_client, url, **{"with_gatherers": "on"} if includes else {})
    assert (str(handle.id) in flash_messages(response)[0]) is not includes
    harness.run_until_idle()
    assert handle.refresh().state == ("succeeded" if includes else "dead_lettered")


def test_failures_page_links_the_two_failures(harness, admin_client):
    fail(harness, export.s(1))
    html = checked_html(admin_client.get(reverse("admin:backwave_failuregroup_changelist")))
    of_page, of_export = sorted(
        monitor.read_failure_groups(now=harness.now), key=lambda row: row.wire_name, reverse=True
    )
    assert f'These jobs died of their parts: <a href="#failure-{of_page.key}">' in html
    assert f'Other jobs died of these parts: <a href="#failure-{of_export.key}">' in html
