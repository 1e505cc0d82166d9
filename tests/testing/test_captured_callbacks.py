"""In a harness, ``captureOnCommitCallbacks`` finds only the project's own callbacks."""

import backwave_django as backwave
from backwave_django.testing import Harness


@backwave.job("tests.captured.count")
def count(depth, ctx=backwave.context()):
    return 1 + ctx.gather("rest", [count.s(depth - 1)])[0].output if depth else 0


def test_gather_adds_no_callback(db, django_capture_on_commit_callbacks):
    with Harness(), django_capture_on_commit_callbacks() as callbacks:
        assert count.enqueue(2).wait(5).output == 2
    assert callbacks == []
