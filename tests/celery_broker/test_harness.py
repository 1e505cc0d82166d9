"""A harness helps to find mistakes in Celery's tasks as it does in jobs."""

from contextlib import nullcontext

import pytest

import backwave_django as backwave
from backwave_django.testing import Harness

pytestmark = pytest.mark.django_db


@pytest.fixture
def parse(app):
    @app.task(name="harness.parse", shared=False, lazy=False)
    def parse(word):
        return int(word)

    yield parse
    app.tasks.unregister(parse.name)


@pytest.mark.parametrize("is_remembered", [False, True])
def test_strict_harness_finds_a_delay_before_a_wait(parse, is_remembered):
    @backwave.job("harness.start")
    def start(ctx=backwave.context()):
        _ = ctx.remember("send", lambda: parse.delay("1").id) if is_remembered else parse.delay("1")
        ctx.snooze("rest", 1)

    failure = pytest.raises(AssertionError, match=r"enqueued celery:harness\.parse")
    with nullcontext() if is_remembered else failure, Harness(strict=True):
        start.enqueue().wait(5)


def test_error_keeps_the_variables_of_its_task(parse):
    with Harness() as harness:
        parse.delay("tea")
        with pytest.raises(ValueError, match="tea") as caught:
            harness.run_until_idle()
    assert caught.traceback[-1].locals == {"word": "tea"}
