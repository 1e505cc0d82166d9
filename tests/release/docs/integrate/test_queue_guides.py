"""The code of the guides for people who come from other queues is code that works."""

import re
from datetime import timedelta

import pytest

import backwave_django as backwave
from backwave_django.testing import Harness
from tests.support.paths import ROOT

GUIDES = ROOT / "docs"


def send_receipt(order_id):
    """The job that a guide takes as given."""


def right_sides(page):
    """Yield the code of each table's last column that is Python, as far as it can stand alone."""
    for row in re.findall(r"^ *\|(.+)\|$", page, flags=re.MULTILINE):
        for code in re.findall(r"`([a-z_.]+[.(][^`]*)`", row.replace(r"\|", "|").split(" | ")[-1]):
            if not code.startswith(("python ", "ctx.output_of", "progress(", "logging.")):
                yield code


@pytest.fixture
def names(transactional_db):
    """What the guides take as given."""
    with Harness() as harness:
        yield {
            "__name__": "shop.tasks",
            "BACKWAVE": {},
            "harness": harness,
            "backwave": backwave,
            "backwave_django": backwave,
            "timedelta": timedelta,
        }


def test_the_code_of_the_guide_works(names):
    page = (GUIDES / "how-to/integrate/come-from-other-queues.md").read_text()
    for block in re.findall(r"```python\n(.*?)```", page, flags=re.DOTALL):
        exec(block, names)  # noqa: S102 - our own documentation
    send = names.setdefault("send", backwave.job("guides.send")(send_receipt))
    names["handle"] = send.enqueue(1)
    names["job_id"] = names["handle"].id
    names["harness"].run_until_idle()
    names["ctx"] = backwave.JobContext
    codes = list(right_sides(page))
    assert len(codes) >= 11
    for code in codes:
        eval(code, names)  # noqa: S307 - our own documentation
