"""The observers of the guide tell monitors outside how the jobs of a schedule end."""

from typing import Any

import pytest
import sentry_sdk
from sentry_sdk.transport import Transport

import backwave_django as backwave
from backwave_django.testing import Harness
from tests.docs.pages import Guide

GUIDE = Guide("operate/monitor.md")


@pytest.fixture
def nightly(project, db):
    """The scheduled job, which fails on request."""

    def run(fails: bool) -> None:  # noqa: FBT001 - a job takes its arguments by position
        if fails:
            raise backwave.GiveUp("no figures")

    return backwave.job("reports.nightly")(run)


def end_both_ways(nightly):
    with Harness() as harness:
        for fails in (False, True):
            nightly.enqueue(fails)
            harness.run_until_idle()


def test_sentry_gets_a_check_in_for_each_end(project, nightly):
    found: list[Any] = []

    class Kept(Transport):
        def capture_envelope(self, envelope):
            found.extend(item.payload.json for item in envelope.items if item.type == "check_in")

    with sentry_sdk.isolation_scope() as scope:
        client = sentry_sdk.Client(
            "http://key@sentry/1", transport=Kept, default_integrations=False
        )
        scope.set_client(client)
        project.run(GUIDE.block("def check_in"))
        end_both_ways(nightly)
    assert [(each["monitor_slug"], each["status"]) for each in found] == [
        ("reports-nightly", "ok"),
        ("reports-nightly", "error"),
    ]
    assert found[0]["monitor_config"]["schedule"]["value"] == "0 2 * * *"
