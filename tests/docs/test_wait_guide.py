"""The code of the guide to waits runs."""

import asyncio
from types import ModuleType, SimpleNamespace

import pytest
from asgiref.sync import sync_to_async

from backwave_django.testing import Harness
from tests.docs.test_tutorial import FENCE, ROOT

JOBS, TEST, BATCHES, DECIDE = (
    code for _, code in FENCE.findall((ROOT / "docs/how-to/write/wait.md").read_text())
)


def run(code, names):
    exec(code, names)  # noqa: S102 - the guide's own code


@pytest.fixture(scope="module")
def guide():
    names = vars(ModuleType("testproject.shop.guide")) | {
        "asyncio": asyncio,
        "sync_to_async": sync_to_async,
    }
    for code in (JOBS, DECIDE, TEST.replace("from orders.jobs import fulfil", "")):
        run(code, names)
    return names


@pytest.fixture
def harness(db):
    with Harness() as harness:
        yield harness


def test_the_guides_own_test_passes(guide, harness, mailoutbox):
    guide["test_approved_order"](harness, mailoutbox)


def test_first_of_two_events_with_a_reminder(guide, harness, mailoutbox):
    handle = guide["decide"].enqueue()
    harness.advance(days=2)
    handle.send("reject")
    assert (handle.wait(1).output, len(mailoutbox)) == ("reject", 1)


def test_batches_are_gathered_and_published(guide, harness):
    published, backwave = [], guide["backwave"]
    photos = SimpleNamespace(values_list=lambda *_, **__: range(3))
    names = {
        "Photo": SimpleNamespace(objects=photos),
        "resize": guide["pack"],
        "publish": published.append,
    }

    @backwave.job("orders.batches")
    def batches():
        run(BATCHES.replace("1000", "2"), {**names, "ctx": backwave.current()})

    assert (batches.enqueue().wait(60).state, published) == ("succeeded", [[0, 1], [2]])
